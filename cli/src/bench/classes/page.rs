//! Formats a report as one HTML page with charts, which needs no script and no other file.

use super::document::{self, Section, TITLE, latency, number};
use super::report::{Report, Row};

/// Okabe and Ito's palette, which colour-blind readers can tell apart.
const COLOURS: [&str; 7] =
    ["#0072b2", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#d55e00", "#f0e442"];
const CHART_WIDTH: f64 = 560.0;
/// The height of a bar with its label.
const LINE_HEIGHT: usize = 36;
const LEGEND: &str = "In the first chart of a workload, a bar is the median rate, and its line the range of the rounds; longer is better. \
    In the second, a bar is the latency at p50, and its line reaches to p99; shorter is better.";

/// A bar from zero to `value`, with a line from `low` to `high`.
struct Bar {
    label: String,
    value: f64,
    low: f64,
    high: f64,
}

pub fn html(report: &Report) -> String {
    let mut page = format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{TITLE}</title>\n<style>\n{}</style>\n<h1>{TITLE}</h1>\n<p>{LEGEND}</p>\n",
        include_str!("page.css")
    );
    page.extend(report.rows.iter().map(figure));
    page.extend(document::summary(report).iter().chain(&document::details(report)).map(section));
    page + "</html>\n"
}

fn section(Section { title, table, notes }: &Section) -> String {
    let mut html = format!("<h2>{title}</h2>\n<table>\n");
    for (index, row) in table.iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        let cells =
            String::from_iter(row.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell))));
        html += &format!("<tr>{cells}</tr>\n");
    }
    html += "</table>\n";
    html.extend(notes.iter().map(|note| format!("<p>{}</p>\n", escape(note))));
    html
}

fn figure(row: &Row) -> String {
    let mut rates = Vec::new();
    let mut latencies = Vec::new();
    for cell in &row.results {
        let rate = cell.per_second;
        rates.push(Bar {
            label: format!("{}: {} {}", cell.class, number(rate.median), row.workload.unit),
            value: rate.median,
            low: rate.min,
            high: rate.max,
        });
        latencies.push(Bar {
            label: format!(
                "{}: p50 {}, p99 {}",
                cell.class,
                latency(cell.p50_us),
                latency(cell.p99_us)
            ),
            value: cell.p50_us,
            low: cell.p50_us,
            high: cell.p99_us,
        });
    }
    let winner = row.results.iter().find(|cell| cell.fastest);
    let verdict = winner.map_or("no winner".into(), |cell| format!("{} is fastest", cell.class));
    let caption = escape(&format!("{}: {verdict}", row.workload.title));
    format!(
        "<figure>\n<figcaption>{caption}</figcaption>\n{}{}</figure>\n",
        chart(&rates),
        chart(&latencies)
    )
}

fn chart(bars: &[Bar]) -> String {
    let scale = 0.95 * CHART_WIDTH / bars.iter().map(|bar| bar.high).fold(1e-9, f64::max);
    let mut svg = format!("<svg viewBox=\"0 0 {CHART_WIDTH} {}\">\n", bars.len() * LINE_HEIGHT);
    for (index, (bar, colour)) in bars.iter().zip(COLOURS.iter().cycle()).enumerate() {
        svg += &format!(
            "<g transform=\"translate(0 {})\"><text y=\"14\">{}</text>\
             <rect y=\"18\" height=\"14\" width=\"{:.1}\" fill=\"{colour}\"/>\
             <path d=\"M{:.1} 21v8v-4H{:.1}v-4v8\"/></g>\n",
            index * LINE_HEIGHT,
            escape(&bar.label),
            bar.value * scale,
            bar.low * scale,
            bar.high * scale,
        );
    }
    svg + "</svg>\n"
}

/// For the content of an element. No text from the cluster goes into an attribute.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
