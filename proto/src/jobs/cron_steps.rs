//! Cron steps that are longer than their field.

/// The cron expression with each step cut to the length of its field, such as `*/60` for `*/90` minutes, which matches the
/// same times. `None` if no step is longer than its field.
#[must_use]
pub fn shorten_cron_steps(expression: &str) -> Option<String> {
    let mut fields: Vec<_> = expression.split_whitespace().map(str::to_owned).collect();
    let mut is_changed = false;
    for (field, length) in fields.iter_mut().rev().zip([7, 12, 31, 24, 60, 60]) {
        let shorten = |part: &str| match part.split_once('/') {
            Some((range, step)) if step.parse::<u32>().is_ok_and(|step| step > length) => {
                is_changed = true;
                format!("{range}/{length}")
            }
            _ => part.to_owned(),
        };
        *field = field.split(',').map(shorten).collect::<Vec<_>>().join(",");
    }
    is_changed.then(|| fields.join(" "))
}
