# Only the actions. The go.mod files require old versions on purpose, because users get at least
# these.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
