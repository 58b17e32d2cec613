//! Draws a diagram of how writes spread: the share of nodes that have received a write, over the time since
//! the write.

use super::spread::Spread;

// Size of the image, and positions in the image, in pixels.
const WIDTH: f64 = 820.0;
const HEIGHT: f64 = 400.0;
const LEFT: f64 = 50.0;
const RIGHT: f64 = 640.0;
const TOP: f64 = 34.0;
const BOTTOM: f64 = 360.0;
const LEGEND_TOP: f64 = TOP + 14.0;
const LEGEND_ROW_HEIGHT: f64 = 18.0;
const LEGEND_LINE_LEFT: f64 = RIGHT + 12.0;
const LEGEND_LINE_RIGHT: f64 = RIGHT + 42.0;
const LEGEND_LABEL_LEFT: f64 = RIGHT + 48.0;
const TEXT_BASELINE_OFFSET: f64 = 4.0;

/// End of the logarithmic time axis: the axis runs from 1 ms to 10^3.5 ms, about three seconds.
const LOG10_MS_MAX: f64 = 3.5;
/// Number of intervals into which the time axis is divided to draw a curve.
const SAMPLE_INTERVALS: u32 = 300;
/// Number of curves that the diagram has for each cluster size by default: one for each loss rate.
const CURVES_PER_CLUSTER_SIZE: usize = 2;
const COLORS: [&str; 4] = ["#1b6ca8", "#c0392b", "#1e8449", "#7d3c98"];

/// Returns an SVG diagram of how fast writes spread through a cluster.
///
/// The x axis is the time since a write. The y axis is the percentage of nodes that have the write.
pub fn svg(spreads: &[Spread]) -> String {
    let mut lines = vec![
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" \
             font-family=\"sans-serif\" font-size=\"12\">"
        ),
        format!("<rect width=\"{WIDTH}\" height=\"{HEIGHT}\" fill=\"white\"/>"),
        format!(
            "<text x=\"{LEFT}\" y=\"20\" font-size=\"14\">Share of the nodes that have a write, over the \
             time since it was made</text>"
        ),
    ];
    lines.extend(grid());
    for (index, spread) in spreads.iter().enumerate() {
        lines.extend(curve_with_legend(index, spread));
    }
    lines.push("</svg>\n".to_owned());
    lines.join("\n")
}

/// Returns the grid lines and the labels of both axes of the diagram, as SVG elements.
fn grid() -> Vec<String> {
    let mut lines = Vec::new();
    for ms in [1, 3, 10, 30, 100, 300, 1_000, 3_000] {
        let x = x_for_time(ms);
        lines.push(format!(
            "<line x1=\"{x:.1}\" y1=\"{TOP}\" x2=\"{x:.1}\" y2=\"{BOTTOM}\" stroke=\"#ddd\"/>"
        ));
        let label_y = BOTTOM + 16.0;
        lines.push(format!(
            "<text x=\"{x:.1}\" y=\"{label_y}\" text-anchor=\"middle\">{ms} ms</text>"
        ));
    }
    for percent in [0, 25, 50, 75, 100] {
        let y = y_for_share(f64::from(percent) / 100.0);
        lines.push(format!(
            "<line x1=\"{LEFT}\" y1=\"{y:.1}\" x2=\"{RIGHT}\" y2=\"{y:.1}\" stroke=\"#ddd\"/>"
        ));
        let label_x = LEFT - 6.0;
        let label_y = y + TEXT_BASELINE_OFFSET;
        lines.push(format!(
            "<text x=\"{label_x}\" y=\"{label_y:.1}\" text-anchor=\"end\">{percent}%</text>"
        ));
    }
    lines
}

/// Draws the curve of one measurement and its legend entry, and returns them as SVG elements.
fn curve_with_legend(index: usize, spread: &Spread) -> [String; 3] {
    // Each cluster size has a color. The curve for a network that loses messages is dashed.
    let color = COLORS[index / CURVES_PER_CLUSTER_SIZE % COLORS.len()];
    let dashes = if spread.loss_percent > 0 { " stroke-dasharray=\"5 3\"" } else { "" };
    let stroke = format!("stroke=\"{color}\" stroke-width=\"2\"{dashes}");
    let points = curve_points(spread);
    let curve = format!("<polyline points=\"{points}\" fill=\"none\" {stroke}/>");

    // The legend stands to the right of the diagram, with one row for each curve.
    let y = LEGEND_TOP + LEGEND_ROW_HEIGHT * index as f64;
    let legend_line = format!(
        "<line x1=\"{LEGEND_LINE_LEFT}\" y1=\"{y}\" x2=\"{LEGEND_LINE_RIGHT}\" y2=\"{y}\" {stroke}/>"
    );
    let label = format!("{} nodes, {}% lost", spread.nodes, spread.loss_percent);
    let label_y = y + TEXT_BASELINE_OFFSET;
    let legend_label = format!("<text x=\"{LEGEND_LABEL_LEFT}\" y=\"{label_y}\">{label}</text>");
    [curve, legend_line, legend_label]
}

/// Returns the curve that shows how a write spreads, as a list of SVG points: `x,y x,y …`.
fn curve_points(spread: &Spread) -> String {
    let mut points = Vec::new();
    for ms in sample_times_ms() {
        let x = x_for_time(ms);
        let y = y_for_share(spread.share_after(ms));
        points.push(format!("{x:.1},{y:.1}"));
    }
    points.join(" ")
}

/// Returns the times at which the diagram samples a curve, in milliseconds.
///
/// The times are evenly spaced on the diagram's logarithmic x axis.
fn sample_times_ms() -> Vec<u64> {
    let mut times_ms = Vec::new();
    for sample in 0..=SAMPLE_INTERVALS {
        let log10_ms = f64::from(sample) / f64::from(SAMPLE_INTERVALS) * LOG10_MS_MAX;
        times_ms.push(10f64.powf(log10_ms).round() as u64);
    }
    // At the start of the axis, several samples round to the same millisecond.
    times_ms.dedup();
    times_ms
}

/// Returns the x coordinate of a time. The time axis is logarithmic.
fn x_for_time(ms: u64) -> f64 {
    LEFT + (RIGHT - LEFT) * (ms as f64).log10() / LOG10_MS_MAX
}

/// Converts a fraction from 0 to 1 into a y coordinate. 1 is at the top of the diagram.
fn y_for_share(share: f64) -> f64 {
    BOTTOM - (BOTTOM - TOP) * share
}
