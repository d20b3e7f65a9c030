//! Finds a short cycle by a breadth-first search from each node.

use std::collections::VecDeque;

use super::{Edge, Graph, components};

/// After this many edges (about one second), the search stops and returns the best cycle that it has found.
const MAX_VISITED_EDGES: usize = 30_000_000;

const MIN_CYCLE_LENGTH: u32 = 2;

const INFINITY: u32 = u32::MAX;

/// An edge with its start node.
pub(crate) type CycleEdge<W> = (u32, Edge<W>);

/// Finds a short cycle, or returns `None` if there is no cycle. `length` returns the length of an edge (0 or 1), or
/// `None` to ignore the edge. The search begins only at nodes for which `starts` returns true.
pub(crate) fn shortest_cycle<W: Copy>(
    graph: &Graph<W>,
    length: impl Fn(W) -> Option<u32>,
    starts: impl Fn(u32) -> bool,
) -> Option<Vec<CycleEdge<W>>> {
    let components = components::cyclic(graph, |label| length(label).is_some());
    let mut search = CycleSearch::new(graph);
    let mut best: Option<(u32, Vec<CycleEdge<W>>)> = None;
    for (number, component) in components.iter().enumerate() {
        for &node in component {
            search.set_component(node, number as u32 + 1);
        }
        for &start in component.iter().filter(|&&node| starts(node)) {
            let shorter_than = best.as_ref().map_or(INFINITY, |(length, _)| *length);
            if shorter_than <= MIN_CYCLE_LENGTH
                || (search.visited_edges > MAX_VISITED_EDGES && best.is_some())
            {
                return best.map(|(_, cycle)| cycle);
            }
            best = search.shortest_through(start, shorter_than, &length).or(best);
        }
    }
    best.map(|(_, cycle)| cycle)
}

struct CycleSearch<'g, W> {
    graph: &'g Graph<W>,
    component: Vec<u32>,
    distance: Vec<u32>,
    previous: Vec<Option<CycleEdge<W>>>,
    touched: Vec<u32>,
    visited_edges: usize,
}

impl<'g, W: Copy> CycleSearch<'g, W> {
    fn new(graph: &'g Graph<W>) -> Self {
        let nodes = graph.nodes();
        Self {
            graph,
            component: vec![0; nodes],
            distance: vec![INFINITY; nodes],
            previous: vec![None; nodes],
            touched: Vec::new(),
            visited_edges: 0,
        }
    }

    fn set_component(&mut self, node: u32, number: u32) {
        self.component[node as usize] = number;
    }

    /// The shortest cycle through `start` within its component, if it is shorter than `limit`.
    fn shortest_through(
        &mut self,
        start: u32,
        limit: u32,
        length: &impl Fn(W) -> Option<u32>,
    ) -> Option<(u32, Vec<CycleEdge<W>>)> {
        for node in self.touched.drain(..) {
            self.distance[node as usize] = INFINITY;
        }
        let mut queue = VecDeque::from([(start, 0)]);
        while let Some((node, distance)) = queue.pop_front() {
            if node != start && distance > self.distance[node as usize] {
                continue;
            }
            for edge in self.graph.from(node) {
                self.visited_edges += 1;
                let Some(step) = length(edge.label) else { continue };
                let (to, new_distance) = (edge.to as usize, distance + step);
                if self.component[to] != self.component[start as usize] || new_distance >= limit {
                    continue;
                }
                if new_distance < self.distance[to] {
                    self.distance[to] = new_distance;
                    self.previous[to] = Some((node, *edge));
                    self.touched.push(edge.to);
                    if edge.to == start {
                        continue;
                    }
                    if step == 0 {
                        queue.push_front((edge.to, new_distance))
                    } else {
                        queue.push_back((edge.to, new_distance))
                    }
                }
            }
        }
        let shortest_through = self.distance[start as usize];
        (shortest_through != INFINITY).then(|| (shortest_through, self.trace(start)))
    }

    fn trace(&self, start: u32) -> Vec<CycleEdge<W>> {
        let mut steps = Vec::new();
        let mut node = start;
        while let Some(step) = self.previous[node as usize] {
            steps.push(step);
            node = step.0;
            if node == start {
                break;
            }
        }
        steps.reverse();
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(cycle: &[CycleEdge<u32>]) -> Vec<u32> {
        cycle.iter().map(|(from, _)| *from).collect()
    }

    #[test]
    fn shortest_cycle_is_returned() {
        let edges = [(0, 1), (1, 2), (2, 3), (3, 0), (2, 4), (4, 5), (5, 2), (6, 7)];
        let graph = Graph::new(8, edges.iter().map(|&(from, to)| (from, to, 1)).collect());
        let found = shortest_cycle(&graph, Some, |_| true).expect("the graph has two cycles");
        assert_eq!(found.len(), 3);
        let mut nodes = nodes(&found);
        nodes.sort_unstable();
        assert_eq!(nodes, [2, 4, 5]);
    }

    #[test]
    fn edges_of_length_zero_are_not_counted() {
        // The cycle 0, 4, 5, 3 has four edges, but its length is only 2. The cycle 0, 1, 2 has length 3.
        let edges = vec![(0, 1, 1), (1, 2, 1), (2, 0, 1), (0, 4, 1), (4, 5, 0), (5, 3, 0), (3, 0, 1)];
        let graph = Graph::new(6, edges);
        let found = shortest_cycle(&graph, Some, |node| node < 4).expect("the graph has two cycles");
        assert_eq!(nodes(&found), [0, 4, 5, 3]);
        assert!(shortest_cycle(&graph, |label| (label == 0).then_some(label), |_| true).is_none());
    }
}
