//! Renders a graph as SVG.

use std::collections::BTreeMap;

use super::Link;
use super::layout::{Cell, Layout};

/// Sizes in pixels. The font is monospaced.
const CHARACTER_WIDTH: usize = 8;
const BOX_HEIGHT: usize = 28;
const ROW_HEIGHT: usize = 56;
const MARGIN: usize = 16;

const STYLE: &str = "text{font:13px monospace;text-anchor:middle;dominant-baseline:middle}\
    rect{fill:#fff;stroke:#456}path{fill:none;stroke:#456;marker-end:url(#tip)}.work{stroke-dasharray:5 4}\
    .label{font-size:11px;fill:#345;paint-order:stroke;stroke:#fff;stroke-width:4px}";
const ARROWHEAD: &str = "<marker id=\"tip\" viewBox=\"0 0 8 8\" refX=\"8\" refY=\"4\" markerWidth=\"7\" markerHeight=\"7\" \
    orient=\"auto\"><path d=\"M0 0L8 4L0 8z\" style=\"fill:#456;stroke:none;marker-end:none\"/></marker>";

/// Left side and width of the boxes of each layer.
type Columns = Vec<(usize, usize)>;

pub(super) fn draw(links: &[Link]) -> String {
    let links = merged(links);
    let mut topics: Vec<&str> = Vec::new();
    for topic in links.iter().flat_map(|link| [&*link.from, &*link.to]) {
        if !topics.contains(&topic) {
            topics.push(topic);
        }
    }
    let index = |topic: &str| topics.iter().position(|known| *known == topic).unwrap_or_default();
    let edges: Vec<(usize, usize)> = links.iter().map(|link| (index(&link.from), index(&link.to))).collect();
    let layout = Layout::new(topics.len(), &edges);
    let columns = columns(&layout, &topics, &links);
    let row_max = layout.routes.iter().flatten().chain(&layout.cells).map(|cell| cell.row).max().unwrap_or(0);
    let width = columns.last().map_or(0, |(left, width)| left + width) + MARGIN;
    let height = 2 * MARGIN + BOX_HEIGHT + row_max * ROW_HEIGHT / 2;

    let arrows: String = layout.routes.iter().zip(&links).map(|(route, link)| arrow(&columns, route, link)).collect();
    let boxes: String =
        layout.cells.iter().zip(&topics).map(|(cell, topic)| topic_box(&columns, cell, topic)).collect();
    let labels: String = layout.routes.iter().zip(&links).map(|(route, link)| label(&columns, route, link)).collect();
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\">\n\
         <style>{STYLE}</style>\n<defs>{ARROWHEAD}</defs>\n{arrows}{boxes}{labels}</svg>\n"
    )
}

/// Each layer is as wide as its longest topic name, followed by space for the edge labels.
fn columns(layout: &Layout, topics: &[&str], links: &[Link]) -> Columns {
    let width = |text: &str| (text.chars().count() + 2) * CHARACTER_WIDTH;
    let layer_count = layout.cells.iter().map(|cell| cell.layer + 1).max().unwrap_or(0);
    let mut left = MARGIN;
    let column = |layer: usize| {
        let boxes = layout.cells.iter().zip(topics).filter(|(cell, _)| cell.layer == layer);
        let boxes = boxes.map(|(_, topic)| width(topic)).max().unwrap_or(0);
        let leaving = layout.routes.iter().zip(links).filter(|(route, _)| route[0].layer == layer);
        let labels = leaving.map(|(_, link)| width(&link.label)).max().unwrap_or(0);
        let column = (left, boxes);
        left += boxes + labels + 4 * CHARACTER_WIDTH;
        column
    };
    (0..layer_count).map(column).collect()
}

fn middle(cell: &Cell) -> usize {
    MARGIN + BOX_HEIGHT / 2 + cell.row * ROW_HEIGHT / 2
}

/// Where an edge leaves one layer and reaches the next.
fn ends(columns: &Columns, step: &[Cell]) -> [(usize, usize); 2] {
    let (left, width) = columns[step[0].layer];
    [(left + width, middle(&step[0])), (columns[step[1].layer].0, middle(&step[1]))]
}

fn arrow(columns: &Columns, route: &[Cell], link: &Link) -> String {
    let mut path = String::new();
    for step in route.windows(2) {
        let [(x, y), (to_x, to_y)] = ends(columns, step);
        let half = (x + to_x) / 2;
        // A long edge crosses an intermediate layer horizontally.
        let begin = if path.is_empty() { format!("M{x} {y}") } else { format!("H{x}") };
        path += &format!("{begin}C{half} {y} {half} {to_y} {to_x} {to_y}");
    }
    let class = if link.is_work { " class=\"work\"" } else { "" };
    format!("<path{class} d=\"{path}\"><title>{}</title></path>\n", escaped(&link.details))
}

fn label(columns: &Columns, route: &[Cell], link: &Link) -> String {
    let [(x, y), (to_x, to_y)] = ends(columns, &route[..2]);
    let x = (x + to_x) / 2;
    let y = (y + to_y) / 2;
    format!("<text class=\"label\" x=\"{x}\" y=\"{y}\">{}</text>\n", escaped(&link.label))
}

fn topic_box(columns: &Columns, cell: &Cell, topic: &str) -> String {
    let (left, width) = columns[cell.layer];
    let top = middle(cell) - BOX_HEIGHT / 2;
    let x = left + width / 2;
    let y = middle(cell);
    format!(
        "<rect x=\"{left}\" y=\"{top}\" width=\"{width}\" height=\"{BOX_HEIGHT}\" rx=\"5\"/>\
         <text x=\"{x}\" y=\"{y}\">{}</text>\n",
        escaped(topic)
    )
}

/// Edges between the same topics are drawn as one.
fn merged(links: &[Link]) -> Vec<Link> {
    let mut known: BTreeMap<(&str, &str, bool), usize> = BTreeMap::new();
    let mut out: Vec<Link> = Vec::new();
    for link in links {
        match known.get(&(&*link.from, &*link.to, link.is_work)) {
            Some(index) => {
                out[*index].label += &format!(", {}", link.label);
                out[*index].details += &format!("\n{}", link.details);
            }
            None => {
                known.insert((&link.from, &link.to, link.is_work), out.len());
                out.push(link.clone());
            }
        }
    }
    out
}

/// Escapes text for XML, and replaces the control characters that XML does not allow.
fn escaped(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c {
            '&' => out += "&amp;",
            '<' => out += "&lt;",
            '>' => out += "&gt;",
            '"' => out += "&quot;",
            '\n' => out.push('\n'),
            c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => out.push('\u{fffd}'),
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::tests::link;
    use super::*;

    #[test]
    fn user_text_is_escaped() {
        let details = "when: data.a < 3 && data.b == \"\u{1b}\"".to_owned();
        let picture = draw(&[Link { details, ..link("a", "b", "<script>") }]);
        assert!(picture.contains("&lt;script&gt;") && !picture.contains("<script"), "{picture}");
        assert!(picture.contains("data.a &lt; 3 &amp;&amp; data.b") && !picture.contains('\u{1b}'), "{picture}");
    }

    #[test]
    fn every_topic_and_every_edge_is_drawn() {
        let picture =
            draw(&[link("a", "b", "one"), link("a", "b", "two"), link("b", "c", "three"), link("a", "c", "four")]);
        assert_eq!(picture.matches("<rect").count(), 3);
        for text in [">a<", ">b<", ">c<", ">one, two<", ">three<", ">four<"] {
            assert!(picture.contains(text), "{text} in {picture}");
        }
        assert!(draw(&[]).starts_with("<svg"));
    }
}
