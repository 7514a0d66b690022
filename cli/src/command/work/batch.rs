//! `arqon work --batch`: one run of the command for several jobs, with a line of input and of output for each.

use arqon_operators::tasks::Stop;
use arqon_sdk::Job;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::execution::Failed;
use super::job::{JobSettings, Outcome, conclude, run_command, run_job};
use super::lines::as_line;
use super::operator;

/// Runs the command once for all `jobs`. If that fails, runs it for each job alone, within the same attempt.
pub(super) async fn run_jobs(jobs: Vec<Job>, settings: &JobSettings, mut stop: watch::Receiver<Stop>) -> Vec<Outcome> {
    let may_join = |job: &Job| {
        settings.args.batch.is_some()
            && as_line(&job.event.payload).is_some()
            && operator::replay_refusal(job, &settings.args).is_none()
    };
    let (mut batch, mut singles): (Vec<_>, Vec<_>) = jobs.into_iter().partition(may_join);
    let mut outcomes = Vec::new();
    if batch.len() > 1 {
        let results: Vec<_> = match run_command(&batch, None, settings, &mut stop).await {
            Ok(results) => results.into_iter().map(Ok).collect(),
            Err(Failed::Command(problem) | Failed::Exit(_, problem) | Failed::Refused(_, problem)) => {
                let notice = format!("arqon: a batch of {} jobs failed; running each alone: {problem}\n", batch.len());
                eprint!("{notice}");
                batch.iter().for_each(|job| job.log(&notice));
                Vec::new()
            }
            Err(failed) => vec![Err(failed); batch.len()],
        };
        let ended = batch.drain(..results.len()).zip(results);
        outcomes = join_all(ended.map(|(job, result)| conclude(job, result, settings, stop.clone()))).await;
    }
    singles.append(&mut batch);
    for job in singles {
        outcomes.push(run_job(job, settings, stop.clone()).await);
    }
    outcomes
}
