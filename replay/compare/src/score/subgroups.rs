//! Finds groups of jobs whose score is worse than the limit, which a good mean would hide.

use super::{Score, ScoreCheck};
use crate::{
    GroupFinding,
    display::number,
    groups::{
        Field,
        screening::{Levels, Ranking},
    },
    limits::{ERROR_RATE, GROUP_ERROR_RATE},
};

const SCORE_PATH: &str = "(score)";
/// From this many jobs, the mean loss of a group is taken to be normally distributed.
const NORMAL_COUNT_MIN: u32 = 20;
/// Five jobs that all got worse.
const DOUBT_P_VALUE_MAX: f64 = 1.0 / 32.0;

/// By how many standard errors the mean of `losses` exceeds `margin`.
fn standard_excess(losses: impl ExactSizeIterator<Item = f64> + Clone, margin: f64) -> f64 {
    let count = losses.len() as f64;
    let mean = losses.clone().sum::<f64>() / count;
    let variance = losses.map(|loss| (loss - mean).powi(2)).sum::<f64>() / (count - 1.0);
    (mean - margin) / (variance / count).sqrt().max(1e-9 * margin).max(f64::MIN_POSITIVE)
}

impl Score {
    /// Sets the failed groups, and the doubtful one. The indexes in `fields` are those of `self.jobs`.
    pub(super) fn test_groups(&mut self, fields: &[Field], margin: f64) {
        let losses: Vec<_> = self.jobs.iter().map(|(_, [old, new])| self.settings.gain(old - new)).collect();
        let levels = Levels::new((0..).zip(losses.iter().copied()), losses.len() as u32, losses.len());
        let groups = fields.iter().flat_map(Field::groups).map(|group| {
            let count = group.jobs.len() as u32;
            (group, levels.tally(group.jobs, count), levels.positive_concentration(group.jobs, count))
        });
        let mut groups: Vec<_> = groups.collect();
        groups.sort_by(|one, other| other.2.total_cmp(&one.2));
        let ranking = Ranking::new(groups.iter().map(|(_, tally, _)| tally.concentration(&levels.all)).collect());
        let is_worse_overall = matches!(self.check(), Some((ScoreCheck::Worse, _)));
        for (group, tally, loss_concentration) in groups {
            let count = group.jobs.len() as u32;
            let excess = standard_excess(group.jobs.iter().map(|job| losses[*job as usize]), margin);
            // A version that is a little worse everywhere has some groups beyond the limit by chance.
            let stands_out = ranking.is_rare(loss_concentration, ERROR_RATE);
            let mean_surprise = f64::from(count - 1) / 2.0 * libm::log1p(excess * excess / f64::from(count - 1));
            let is_far_beyond = count >= NORMAL_COUNT_MIN && ranking.is_rare(mean_surprise, ERROR_RATE);
            if excess < 2.0 || !(stands_out || is_far_beyond && !is_worse_overall) {
                continue;
            }
            let sum = |side: usize| group.jobs.iter().map(|job| self.jobs[*job as usize].1[side]).sum::<f64>();
            let [old, new] = [0, 1].map(|side| number(sum(side) / f64::from(count)));
            let problem = format!("went from {old} to {new} on average, the limit is {margin}");
            let finding = GroupFinding::new(group, count.into(), SCORE_PATH, &problem);
            if ranking.adjusted(tally.p_value(), tally.concentration(&levels.all)) <= GROUP_ERROR_RATE {
                self.failed_groups.push(finding);
            } else if tally.p_value() <= DOUBT_P_VALUE_MAX {
                self.doubtful_group.get_or_insert(finding);
            }
        }
    }
}
