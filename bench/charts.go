package main

import (
	"fmt"
	"html"
	"math"
	"strings"
)

// A chart has a group of horizontal bars for each participant, with one bar for each column.
type chart struct {
	title       string
	columns     []column
	logarithmic bool
}

// charts has the charts by the names of their files.
var charts = map[string]chart{
	"locks.svg": {
		title: "Free locks per second, 64 goroutines",
		columns: []column{
			rate("default client", uncontendedTitle(64, false)),
			rate("AutoPipeliner (rueidislock always pipelines)", uncontendedTitle(64, true)),
		},
	},
	"wait.svg": {
		title:       "Longest wait for one lock in milliseconds, logarithmic",
		logarithmic: true,
		columns: []column{
			{"32 callers", "32 × 1", "longest wait ms", 0, less},
			{"256 callers", "8 × 32", "longest wait ms", 0, less},
		},
	},
}

// These are the measures of a chart, in pixels.
const (
	chartWidth = 760
	barsLeft   = 200
	barsWidth  = 490
	barsTop    = 64
	barHeight  = 16
	groupGap   = 12
)

// These colors can be read on a white and on a black page.
const textColor = "#737d88"

var barColors = []string{"#3987e5", "#d9730d"}

// draw returns the chart as SVG.
func (c chart) draw(found findings) string {
	rows := c.rows(found)
	groupHeight := len(c.columns)*barHeight + groupGap
	bottom := barsTop + len(rows)*groupHeight

	var s svg
	s.add(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%[1]d" `+
		`font-family="sans-serif" font-size="13" fill="%[3]s">`, chartWidth, bottom+24, textColor)
	s.add(`<text x="0" y="16" font-size="15" font-weight="bold">%s</text>`, html.EscapeString(c.title))
	for i, column := range c.columns {
		s.bar(barsLeft+140*i, 30, barHeight-2, barColors[i])
		s.text(barsLeft+140*i+20, 42, "start", column.head)
	}

	ticks, position := c.scale(found)
	for _, tick := range ticks {
		x := barsLeft + position(tick)
		s.add(`<path d="M%d %dV%d" stroke="%s" stroke-opacity=".3"/>`, x, barsTop-6, bottom, textColor)
		s.text(x, bottom+16, "middle", fmt.Sprint(tick))
	}

	for row, name := range rows {
		top := barsTop + row*groupHeight
		s.text(barsLeft-8, top+len(c.columns)*barHeight/2+3, "end", name)
		for i, column := range c.columns {
			value := column.median(found, name)
			s.bar(barsLeft, top+i*barHeight, position(value), barColors[i])
			s.text(barsLeft+position(value)+5, top+i*barHeight+12, "start", column.format(value))
		}
	}
	s.add(`</svg>`)
	return s.String()
}

// rows returns the participants that have figures for the chart.
func (c chart) rows(found findings) (rows []string) {
	for _, p := range participants {
		if len(found.values(p.name, c.columns[0].job, c.columns[0].figure)) > 0 {
			rows = append(rows, p.name)
		}
	}
	return rows
}

// scale returns the values at which the chart has lines, and a function that returns the length of
// the bar for a value.
func (c chart) scale(found findings) (ticks []float64, position func(value float64) int) {
	largest := 10.
	for _, name := range c.rows(found) {
		for _, column := range c.columns {
			largest = max(largest, column.median(found, name))
		}
	}

	if c.logarithmic {
		for tick := 1.; tick <= largest; tick *= 10 {
			ticks = append(ticks, tick)
		}
		return ticks, func(value float64) int { return int(barsWidth * math.Log(max(value, 1)) / math.Log(largest)) }
	}

	step := 2 * math.Pow(10, math.Floor(math.Log10(largest/2)))
	for tick := 0.; tick <= largest; tick += step {
		ticks = append(ticks, tick)
	}
	return ticks, func(value float64) int { return int(barsWidth * value / largest) }
}

// An svg collects the elements of a picture.
type svg struct{ strings.Builder }

func (s *svg) add(format string, args ...any) { fmt.Fprintf(s, format+"\n", args...) }

func (s *svg) bar(x, y, length int, color string) {
	s.add(`<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/>`, x, y, length, barHeight-2, color)
}

func (s *svg) text(x, y int, anchor, text string) {
	s.add(`<text x="%d" y="%d" text-anchor="%s">%s</text>`, x, y, anchor, html.EscapeString(text))
}
