//! Layered layout of a directed graph (Sugiyama, Tagawa and Toda 1981). Every edge points to a later layer, and nodes
//! are ordered to reduce crossings. An edge that spans several layers passes through a point in each.

/// The number of alternating forward and backward ordering passes. More passes change little.
const SWEEPS: usize = 8;

/// A node's position in the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub layer: usize,
    /// In halves of a row, from the top.
    pub row: usize,
}

/// The position of each node, and the path of each edge from its source to its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub cells: Vec<Cell>,
    pub routes: Vec<Vec<Cell>>,
}

impl Layout {
    /// `edges` are pairs of indices below `node_count`. If they form a cycle, some edges point backwards.
    pub fn new(node_count: usize, edges: &[(usize, usize)]) -> Self {
        let mut layers = longest_paths(node_count, edges);
        // The points on long edges are treated as nodes while ordering.
        let mut routes: Vec<Vec<usize>> = Vec::new();
        for &(from, to) in edges {
            let mut route = vec![from];
            for layer in layers[from] + 1..layers[to] {
                route.push(layers.len());
                layers.push(layer);
            }
            route.push(to);
            routes.push(route);
        }
        let rows = rows(&layers, &routes);
        let cell = |node: usize| Cell { layer: layers[node], row: rows[node] };
        let routes = routes.into_iter().map(|route| route.into_iter().map(cell).collect()).collect();
        Self { cells: (0..node_count).map(cell).collect(), routes }
    }
}

/// For each node, the length of the longest path that leads to it.
fn longest_paths(node_count: usize, edges: &[(usize, usize)]) -> Vec<usize> {
    let mut layers = vec![0; node_count];
    for _ in 1..node_count {
        for &(from, to) in edges {
            if layers[to] <= layers[from] && layers[from] + 1 < node_count {
                layers[to] = layers[from] + 1;
            }
        }
    }
    layers
}

fn rows(layers: &[usize], routes: &[Vec<usize>]) -> Vec<usize> {
    let layer_count = layers.iter().max().map_or(0, |last| last + 1);
    let mut order: Vec<Vec<usize>> = vec![Vec::new(); layer_count];
    for (node, layer) in layers.iter().enumerate() {
        order[*layer].push(node);
    }
    let steps: Vec<(usize, usize)> =
        routes.iter().flat_map(|route| route.windows(2).map(|step| (step[0], step[1]))).collect();
    let height = order.iter().map(Vec::len).max().unwrap_or(0);
    // A layer with few nodes is centred.
    let location = |order: &[Vec<usize>]| {
        let mut rows = vec![0; layers.len()];
        for layer in order {
            for (index, node) in layer.iter().enumerate() {
                rows[*node] = 2 * index + height - layer.len();
            }
        }
        rows
    };
    for sweep in 0..SWEEPS {
        for index in 0..layer_count {
            let is_forwards = sweep % 2 == 0;
            let layer = if is_forwards { index } else { layer_count - 1 - index };
            let rows = location(&order);
            // Move each node to the mean row of its neighbours in the previous layer (the barycentre).
            let barycentre = |node: &usize| {
                let neighbours = steps.iter().filter_map(|&(from, to)| match is_forwards {
                    true => (to == *node).then_some(from),
                    false => (from == *node).then_some(to),
                });
                let near: Vec<usize> = neighbours.map(|neighbour| rows[neighbour]).collect();
                // Thousandths, so that the order needs no floats.
                if near.is_empty() { rows[*node] * 1000 } else { near.iter().sum::<usize>() * 1000 / near.len() }
            };
            order[layer].sort_by_key(barycentre);
        }
    }
    location(&order)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_point_to_later_layers_and_long_ones_avoid_nodes() {
        let edges = [(0, 1), (1, 2), (2, 3), (0, 3)];
        let layout = Layout::new(4, &edges);
        assert_eq!(layout.cells.iter().map(|cell| cell.layer).collect::<Vec<_>>(), [0, 1, 2, 3]);
        let long = &layout.routes[3];
        assert_eq!(long.len(), 4);
        assert!(!long[1..3].iter().any(|cell| layout.cells.contains(cell)), "{layout:?}");
    }

    #[test]
    fn avoidable_crossings_are_removed() {
        let layout = Layout::new(4, &[(0, 3), (1, 2)]);
        let rows: Vec<usize> = layout.cells.iter().map(|cell| cell.row).collect();
        assert_eq!(rows[0] < rows[1], rows[3] < rows[2], "{rows:?}");
    }

    #[test]
    fn layout_terminates_on_a_cycle() {
        assert_eq!(Layout::new(2, &[(0, 1), (1, 0)]).cells.len(), 2);
        assert_eq!(Layout::new(0, &[]).cells.len(), 0);
    }
}
