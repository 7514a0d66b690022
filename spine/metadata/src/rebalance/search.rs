//! Greedy search for an even placement. Nodes are indexes here.
//!
//! A change is accepted if it brings the counts closer to within [`UNEVEN`] of their means, or leaves that distance as it
//! is and lowers the squared deviations by more than it costs. So the search ends, and finds nothing in its own result.

use std::{array, collections::BTreeSet};

/// Replicas, queue partitions and bytes.
type Load = [f64; 3];
const COUNTS: [usize; 2] = [0, 1];
const BYTES: usize = 2;

/// The search stops once every node is within this share of each mean.
const EVEN: f64 = 0.05;
/// A larger deviation from a mean is reported.
pub(super) const UNEVEN: f64 = 0.15;
/// The cost of moving load, as a share of it. It keeps large partitions from moving for a small gain.
const MOVE_COST: f64 = 0.03;
/// Deviations in bytes are relative to at least this, so that nearly empty logs do not matter.
pub(crate) const BYTES_SCALE_MIN: f64 = (16 << 20) as f64;
/// Moves within this share of the best gain count as equally good.
const TIE: f64 = 0.1;
/// How many units of each node are tried for a swap.
const SWAP_SAMPLE_COUNT: usize = 32;
/// Bounds the CPU time of one search.
const EVALUATION_COUNT_MAX: usize = 30_000_000;
const EPSILON: f64 = 1e-9;

/// One Raft group.
#[derive(Clone)]
pub(super) struct Member {
    pub group: u64,
    pub size: u64,
    /// The preferred leader first.
    pub nodes: Vec<usize>,
    pub is_pinned: bool,
    pub is_jobs: bool,
}

impl Member {
    /// By how much a move raises the number of other replicas in the moved replica's zone.
    fn crowding(&self, zones: &[usize], from: usize, to: usize) -> isize {
        let neighbours = |of: usize| self.nodes.iter().filter(|at| **at != from && zones[**at] == zones[of]).count();
        neighbours(to) as isize - neighbours(from) as isize
    }

    fn may_move(&self, zones: &[usize], from: usize, to: usize) -> bool {
        !(self.is_pinned && self.nodes.first() == Some(&from)) && self.crowding(zones, from, to) <= 0
    }

    fn replace(&mut self, from: usize, to: usize) {
        self.nodes.iter_mut().filter(|node| **node == from).for_each(|node| *node = to);
    }

    /// Moves one replica from outside `goal` into it, and returns its old and new node. Moves that improve the spread over
    /// zones come last, because they could make the others illegal.
    pub(super) fn step_towards(&mut self, zones: &[usize], goal: &[usize]) -> Option<(usize, usize)> {
        let surplus = self.nodes.iter().filter(|node| !goal.contains(node));
        let pairs = surplus.flat_map(|from| goal.iter().map(move |to| (*from, *to)));
        let legal = pairs.filter(|(from, to)| !self.nodes.contains(to) && self.may_move(zones, *from, *to));
        let (from, to) = legal.max_by_key(|(from, to)| (self.crowding(zones, *from, *to), *from, *to))?;
        self.replace(from, to);
        Some((from, to))
    }
}

/// A legal move of a unit between two given nodes.
#[derive(Clone, Copy)]
struct Candidate {
    unit: usize,
    load: Load,
}

pub(super) struct Search<'a> {
    /// The zone of each node.
    zones: &'a [usize],
    /// Groups that move together.
    pub units: Vec<Vec<Member>>,
    /// For each unit, the step at which it first moved.
    pub moved_at: Vec<Option<usize>>,
    step_count: usize,
    /// The units on each node.
    held: Vec<BTreeSet<usize>>,
    /// All other loads are divided by this.
    scale: Load,
    /// Each node's deviation from the mean.
    deviations: Vec<Load>,
    evaluation_count: usize,
}

fn load_on(unit: &[Member], node: usize) -> Load {
    let members = unit.iter().filter(|member| member.nodes.contains(&node));
    members.map(|member| [1.0, f64::from(member.is_jobs), member.size as f64]).fold(Load::default(), plus)
}

fn plus(left: Load, right: Load) -> Load {
    array::from_fn(|figure| left[figure] + right[figure])
}

fn minus(left: Load, right: Load) -> Load {
    array::from_fn(|figure| left[figure] - right[figure])
}

fn divided(left: Load, right: Load) -> Load {
    array::from_fn(|figure| left[figure] / right[figure])
}

/// How far a node's counts are beyond [`UNEVEN`].
fn excess(deviation: Load) -> f64 {
    COUNTS.iter().map(|figure| (deviation[*figure].abs() - UNEVEN).max(0.0)).sum()
}

impl<'a> Search<'a> {
    pub(super) fn new(zones: &'a [usize], units: Vec<Vec<Member>>) -> Self {
        let mut held = vec![BTreeSet::new(); zones.len()];
        let mut loads = vec![Load::default(); zones.len()];
        for (index, unit) in units.iter().enumerate() {
            for node in unit.iter().flat_map(|member| &member.nodes) {
                if held[*node].insert(index) {
                    loads[*node] = plus(loads[*node], load_on(unit, *node));
                }
            }
        }
        let mean = loads.iter().copied().fold(Load::default(), plus).map(|sum| sum / zones.len() as f64);
        let scale = [mean[0].max(1.0), mean[1].max(1.0), mean[BYTES].max(BYTES_SCALE_MIN)];
        let deviations = loads.into_iter().map(|load| divided(minus(load, mean), scale)).collect();
        let moved_at = vec![None; units.len()];
        Self { zones, units, moved_at, step_count: 0, held, scale, deviations, evaluation_count: 0 }
    }

    /// The largest deviations of any node, in replicas and in bytes. Less than one replica counts as none.
    pub(super) fn unevenness(&self) -> [f64; 2] {
        [0, BYTES].map(|figure| {
            let shares = self.deviations.iter().map(|load| load[figure].abs());
            shares.filter(|share| share * self.scale[figure] > 1.0 - EPSILON).fold(0.0, f64::max)
        })
    }

    /// Whether a count is uneven and some move helps. [`Self::run`] then moves something, whatever the sizes are.
    pub(super) fn can_even_counts(&self) -> bool {
        let is_uneven = |node: usize| excess(self.deviations[node]) > 0.0;
        let mut pairs = self.pairs().filter(|(from, to)| is_uneven(*from) || is_uneven(*to));
        pairs.any(|(from, to)| self.candidates(from, to).any(|it| self.excess_removed(from, to, it.load) > EPSILON))
    }

    /// Changes `units` until they are even or nothing helps. Returns false if it reached its limit first.
    pub(super) fn run(&mut self) -> bool {
        while self.sweep(Self::try_moves) || self.sweep(Self::try_swap) {}
        self.evaluation_count < EVALUATION_COUNT_MAX
    }

    /// Applies `improve` to the two most different nodes until it has failed once for each pair. Returns whether it ever
    /// succeeded.
    fn sweep(&mut self, improve: fn(&mut Self, usize, usize) -> bool) -> bool {
        let first_step = self.step_count;
        let mut pairs: Vec<_> = self.pairs().collect();
        while self.evaluation_count < EVALUATION_COUNT_MAX && self.deviations.iter().flatten().any(|it| it.abs() > EVEN)
        {
            let surpluses = pairs.iter().map(|(from, to)| self.gap(*from, *to).iter().sum::<f64>());
            let Some((index, _)) = surpluses.enumerate().max_by(|left, right| left.1.total_cmp(&right.1)) else {
                break;
            };
            let (from, to) = pairs[index];
            self.evaluation_count += self.held[from].len() + pairs.len();
            if !improve(self, from, to) {
                pairs.swap_remove(index);
            }
        }
        self.step_count > first_step
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> {
        let count = self.zones.len();
        (0..count).flat_map(move |from| (0..count).map(move |to| (from, to))).filter(|(from, to)| from != to)
    }

    fn gap(&self, from: usize, to: usize) -> Load {
        minus(self.deviations[from], self.deviations[to])
    }

    fn candidates(&self, from: usize, to: usize) -> impl Iterator<Item = Candidate> {
        let allows = move |member: &Member| !member.nodes.contains(&from) || member.may_move(self.zones, from, to);
        let legal =
            self.held[from].difference(&self.held[to]).filter(move |unit| self.units[**unit].iter().all(allows));
        legal.map(move |unit| Candidate { unit: *unit, load: divided(load_on(&self.units[*unit], from), self.scale) })
    }

    fn excess_removed(&self, from: usize, to: usize, load: Load) -> f64 {
        let [from, to] = [from, to].map(|node| self.deviations[node]);
        excess(from) + excess(to) - excess(minus(from, load)) - excess(plus(to, load))
    }

    /// The gain of moving `sent` one way and `returned` the other, if that change is accepted.
    fn gain(&self, from: usize, to: usize, sent: Load, returned: Load) -> Option<f64> {
        let net = minus(sent, returned);
        let evened: f64 = net.iter().zip(self.gap(from, to)).map(|(net, gap)| net * (gap - net)).sum();
        let gain = evened - MOVE_COST * plus(sent, returned).iter().sum::<f64>();
        let removed = self.excess_removed(from, to, net);
        (removed > EPSILON || (removed > -EPSILON && gain > EPSILON)).then_some(gain)
    }

    /// Makes the best move, or up to one in a hundred on a node with many units.
    fn try_moves(&mut self, from: usize, to: usize) -> bool {
        let rated = |it: Candidate| Some((self.gain(from, to, it.load, Load::default())?, it));
        let mut moves: Vec<_> = self.candidates(from, to).filter_map(rated).collect();
        let Some(best) = moves.iter().map(|(gain, _)| *gain).reduce(f64::max) else { return false };
        moves.retain(|(gain, _)| *gain >= best - TIE * best.abs());
        // Prefer units that have not moved, and followers, whose moves clients do not notice.
        moves.sort_by_cached_key(|(_, it)| {
            let first = &self.units[it.unit][0];
            (self.moved_at[it.unit].is_some(), first.nodes.first() == Some(&from), first.size)
        });
        moves.truncate(1 + self.held[from].len() / 100);
        for (_, candidate) in moves {
            if self.gain(from, to, candidate.load, Load::default()).is_some() {
                self.apply(from, to, candidate);
            }
        }
        true
    }

    /// Exchanges two units, which can even out the bytes without changing the counts.
    fn try_swap(&mut self, from: usize, to: usize) -> bool {
        if self.gap(from, to)[BYTES] < 2.0 * EVEN {
            return false;
        }
        let [large, small] = [(from, to, -1.0), (to, from, 1.0)].map(|(from, to, order): (usize, usize, f64)| {
            let mut all: Vec<_> = self.candidates(from, to).collect();
            all.sort_by(|left, right| (order * left.load[BYTES]).total_cmp(&(order * right.load[BYTES])));
            all.truncate(SWAP_SAMPLE_COUNT);
            all
        });
        let swaps = large.iter().flat_map(|sent| small.iter().map(move |returned| (*sent, *returned)));
        let rated = swaps.filter_map(|swap| Some((self.gain(from, to, swap.0.load, swap.1.load)?, swap)));
        let Some((_, (sent, returned))) = rated.max_by(|left, right| left.0.total_cmp(&right.0)) else { return false };
        self.apply(from, to, sent);
        self.apply(to, from, returned);
        true
    }

    fn apply(&mut self, from: usize, to: usize, Candidate { unit, load }: Candidate) {
        self.units[unit].iter_mut().for_each(|member| member.replace(from, to));
        self.held[from].remove(&unit);
        self.held[to].insert(unit);
        self.deviations[from] = minus(self.deviations[from], load);
        self.deviations[to] = plus(self.deviations[to], load);
        self.moved_at[unit].get_or_insert(self.step_count);
        self.step_count += 1;
    }
}
