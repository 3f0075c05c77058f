package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
)

// These are the measures of both charts, in pixels.
const (
	chartWidth = 760
	plotLeft   = 230
	plotTop    = 60
)

// These colors can be read on a white and on a black page.
const (
	gray = "#737d88"
	blue = "#3987e5"
)

// barChart returns the chart of uncontended locks as SVG. It has no grid, because each bar has its
// number.
func barChart(found findings) string {
	const (
		rowHeight = 24
		plotWidth = 460
	)
	rows := rateOfMany.rows(found)
	largest := rateOfMany.largest(found)

	var s svg
	s.begin(plotTop+len(rows)*rowHeight, "Uncontended locks per second, 64 goroutines",
		"Each lock is obtained and released. More is better. rueidislock always pipelines.")
	for row, p := range rows {
		y := plotTop + row*rowHeight + rowHeight/2
		value := rateOfMany.median(found, p.name)
		length := int(plotWidth * value / largest)

		s.text(plotLeft-10, y, "end", p.name)
		s.add(`<rect x="%d" y="%d" width="%d" height="16" fill="%s"/>`, plotLeft, y-8, length, p.color())
		s.text(plotLeft+length+6, y, "start", rateOfMany.format(value))
	}
	return s.end()
}

// dotChart returns the chart of the waits as SVG. It has dots, because a logarithmic scale has no
// zero at which a bar could begin. The numbers stand beside the grid, so that no line crosses them.
func dotChart(found findings) string {
	const (
		rowHeight    = 42
		gridTop      = plotTop + 20
		medianRight  = chartWidth - 90
		longestRight = chartWidth - 10
	)
	rows := longestWait.rows(found)
	bottom := gridTop + len(rows)*rowHeight

	var s svg
	s.begin(bottom+28, "Wait for one contended lock, 32 clients",
		"In milliseconds, on a logarithmic scale. Less is better. Waits are cut off at 8,000 ms.")
	s.ring(medianRight-63, plotTop+8, gray)
	s.text(medianRight, plotTop+8, "end", "median")
	s.dot(longestRight-58, plotTop+8, gray)
	s.text(longestRight, plotTop+8, "end", "longest")
	for decade, tick := range []string{"0.1", "1", "10", "100", "1,000", "10,000"} {
		x := plotLeft + decade*decadeWidth
		s.add(`<path d="M%d %dV%d" stroke="%s" stroke-opacity=".3"/>`, x, gridTop, bottom, gray)
		s.text(x, bottom+14, "middle", tick)
	}

	for row, p := range rows {
		y := gridTop + row*rowHeight + rowHeight/2
		median := medianWait.median(found, p.name)
		longest := longestWait.median(found, p.name)

		s.add(`<text x="%d" y="%d" text-anchor="end" font-weight="bold">%s</text>`,
			plotLeft-20, y-3, html.EscapeString(p.name))
		s.text(plotLeft-20, y+8, "end", p.strategy)
		s.add(`<path d="M%d %dH%d" stroke="%s"/>`, min(waitX(median)+7, waitX(longest)), y, waitX(longest), p.color())
		s.ring(waitX(median), y, p.color())
		s.dot(waitX(longest), y, p.color())
		s.text(medianRight, y, "end", medianWait.format(median))
		s.text(longestRight, y, "end", longestWait.format(longest))
	}
	return s.end()
}

// decadeWidth is the width of a factor of ten on the logarithmic scale, in pixels.
const decadeWidth = 70

// waitX returns the position of a wait on the logarithmic scale, which begins at 0.1 ms.
func waitX(ms float64) int {
	return plotLeft + int(math.Round(decadeWidth*math.Log10(max(10*ms, 1))))
}

// rows returns the participants that have a figure in the column.
func (c column) rows(found findings) []participant {
	return slices.DeleteFunc(slices.Clone(participants), func(p participant) bool { return !c.has(found, p.name) })
}

// largest returns the largest figure in the column.
func (c column) largest(found findings) (largest float64) {
	for _, p := range c.rows(found) {
		largest = max(largest, c.median(found, p.name))
	}
	return largest
}

// color returns the color of a participant in the charts.
func (p participant) color() string {
	if p.module == ourModule {
		return blue
	}
	return gray
}

// An svg collects the elements of a picture.
type svg struct{ strings.Builder }

func (s *svg) add(format string, args ...any) { fmt.Fprintf(s, format+"\n", args...) }

func (s *svg) begin(height int, title, subtitle string) {
	s.add(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%[1]d" `+
		`font-family="sans-serif" font-size="13" fill="%[3]s">`, chartWidth, height, gray)
	s.add(`<text x="0" y="18" font-size="15" font-weight="bold">%s</text>`, html.EscapeString(title))
	s.text(0, 35, "start", subtitle)
}

func (s *svg) end() string {
	s.add(`</svg>`)
	return s.String()
}

// text adds a text whose middle is at the height y.
func (s *svg) text(x, y int, anchor, text string) {
	s.add(`<text x="%d" y="%d" text-anchor="%s">%s</text>`, x, y+4, anchor, html.EscapeString(text))
}

func (s *svg) dot(x, y int, color string) {
	s.add(`<circle cx="%d" cy="%d" r="4" fill="%s"/>`, x, y, color)
}

// ring adds a circle that is still seen if a dot is at the same place.
func (s *svg) ring(x, y int, color string) {
	s.add(`<circle cx="%d" cy="%d" r="7" fill="none" stroke="%s" stroke-width="1.5"/>`, x, y, color)
}
