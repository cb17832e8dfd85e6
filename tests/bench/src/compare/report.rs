//! The results as JSON, as Markdown and as a chart.

use super::contender::Contender;
use super::hardware::Hardware;
use super::results::{Column, Goal, Results, Stats};
use super::row::Row;
use anyhow::Result;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Writes report.json, report.md and chart.svg into `dir`; returns the Markdown.
pub fn write(profiles: &BTreeMap<Hardware, Results>, setup: &Value, dir: &Path) -> Result<String> {
    fs::create_dir_all(dir)?;
    let mut text =
        "Holdfast runs with its default, write-back. The baseline is its last release.\n"
            .to_owned();
    let mut figures = BTreeMap::new();
    let mut goals = Vec::new();
    for (hardware, results) in profiles {
        let profile = hardware.name();
        text += &format!("\n## {profile}\n\n{}", markdown(results));
        let qualified = |goal: Goal| Goal { name: format!("{profile}: {}", goal.name), ..goal };
        goals.extend(results.goals().into_iter().map(qualified));
        figures.insert(profile, to_json(results));
    }
    let report = json!({ "setup": setup, "profiles": figures, "goals": goals });
    fs::write(dir.join("report.json"), serde_json::to_string_pretty(&report)?)?;
    fs::write(dir.join("report.md"), &text)?;
    if let Some(first) = profiles.values().next() {
        fs::write(dir.join("chart.svg"), chart(first))?;
    }
    Ok(text)
}

fn to_json(results: &Results) -> Value {
    let named = |row| results.of_row(row).map(|(column, stats)| (column.name(), stats)).collect();
    let rows: BTreeMap<_, BTreeMap<_, _>> =
        results.rows().into_iter().map(|row| (row.title(), named(row))).collect();
    json!({
        "rows": rows,
        "ratios": results.ratios(),
        "last_resync": results.resynced,
        "failures": results.failures(),
    })
}

fn markdown(results: &Results) -> String {
    let rate = |f: &Stats| format!("{:.0} ±{:.0}", f.rate, 100.0 * f.noise());
    let time = |f: Stats| f.cpu_us.is_finite().then(|| format!("{:.0}", f.cpu_us));
    let mut text =
        "Operations per second: median ± half the range of the rounds, in percent.\n".to_owned();
    text += &tables(results, |row, column| results.stats(row, column).as_ref().map(rate));
    text += "\nCPU time per operation in microseconds: the contender's processes, without kernel workers.\n";
    text += &tables(results, |row, column| results.stats(row, column).and_then(time));
    text += "\nRatio to the bare disk, or to the same contender undisturbed: median of the per-round ratios.\n";
    text += &tables(results, |row, column| Some(format!("{:.2}", results.ratio(row, column)?.1)));
    text += "\n| | goal | measured | met |\n|---|---|---|---|\n";
    for goal in results.goals() {
        let met = if goal.met { "yes" } else { "**no**" };
        text += &format!("| {} | {:.2} | {:.2} | {met} |\n", goal.name, goal.goal, goal.value);
    }
    for (name, why) in results.failures() {
        text += &format!("\n{name} failed and is omitted: {why}\n");
    }
    text
}

/// Renders one table for the default kernel devices and one for the other front-ends.
fn tables(results: &Results, cell: impl Fn(Row, Column) -> Option<String>) -> String {
    let (usual, other): (Vec<Column>, Vec<Column>) =
        results.columns().iter().partition(|column| column.frontend.is_none());
    let mut text = String::new();
    for columns in [usual, other].iter().filter(|columns| !columns.is_empty()) {
        let names: Vec<String> = columns.iter().map(|column| column.name()).collect();
        text += &format!("\n| | {} |\n|---|{}\n", names.join(" | "), "---|".repeat(names.len()));
        for row in results.rows() {
            let cell = |column: &Column| cell(row, *column).unwrap_or_default();
            let cells: Vec<String> = columns.iter().map(cell).collect();
            if cells.iter().any(|cell| !cell.is_empty()) {
                text += &format!("| {} | {} |\n", row.title(), cells.join(" | "));
            }
        }
    }
    text
}

/// A panel for each row, with a bar for each kernel device and a line from its worst round to its best.
fn chart(results: &Results) -> String {
    const ACROSS: usize = 3;
    const PANEL: usize = 320;
    const LINE: usize = 16;
    const BAR: f64 = 165.0;
    let bars = |row| results.of_row(row).filter(|(column, _)| column.frontend.is_none()).collect();
    let mut panels: Vec<(_, Vec<_>)> =
        results.rows().into_iter().map(|row| (row, bars(row))).collect();
    panels.retain(|(_, bars)| bars.len() > 1);
    let height = (panels.iter().map(|(_, bars)| bars.len()).max().unwrap_or(0) + 2) * LINE;
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {} {}' font-family='sans-serif' font-size='11'>\n\
         <rect width='100%' height='100%' fill='white'/>\n\
         <text x='10' y='18'>Operations per second: median (bar) and range of the rounds (line). Holdfast is blue.</text>\n",
        ACROSS * PANEL,
        panels.len().div_ceil(ACROSS) * height + 2 * LINE
    );
    for (at, (row, bars)) in panels.iter().enumerate() {
        let x = at % ACROSS * PANEL + 95;
        let y = at / ACROSS * height + 3 * LINE;
        let title = row.title();
        svg +=
            &format!("<g transform='translate({x} {y})'><text font-weight='bold'>{title}</text>\n");
        let scale = BAR / bars.iter().map(|(_, stats)| stats.max).fold(1.0, f64::max);
        for (line, (column, stats)) in (1..).zip(bars) {
            let colour = match column.contender {
                Contender::Baseline | Contender::Bare | Contender::File => "#b0b0b0",
                peer if peer.counterpart().is_some() => "#e69f00",
                _ => "#56a4e0",
            };
            let [bar, min, max] = [stats.rate, stats.min, stats.max].map(|rate| rate * scale);
            let y = line * LINE;
            let name = column.name();
            let rate = stats.rate;
            svg += &format!(
                "<g transform='translate(0 {y})'><text x='-5' text-anchor='end'>{name}</text>\
                 <rect y='-10' width='{bar:.0}' height='12' fill='{colour}'/>\
                 <path d='M{min:.0} -4H{max:.0}' stroke='black'/><text x='{max:.0}' dx='4'>{rate:.0}</text></g>\n"
            );
        }
        svg += "</g>\n";
    }
    svg + "</svg>\n"
}
