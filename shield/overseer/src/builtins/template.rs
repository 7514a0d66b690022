//! `strings.render_template`: Go's `text/template`.

mod functions;
mod item;
mod parse;
mod run;

use super::Value;

pub(super) fn render(operands: &[Value]) -> Option<Value> {
    let [Value::String(template), variables @ Value::Object(_)] = operands else { return None };
    let text = run::run(&parse::parse(template)?, item::Item::new(variables)?)?;
    Some(text.replace("<no value>", "<undefined>").into())
}
