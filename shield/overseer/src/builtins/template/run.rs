//! Executes a parsed template.

use super::super::TEXT_SIZE_MAX;
use super::functions;
use super::item::Item;
use super::parse::{Command, Node, Operand, Pipeline, Template};

const STEP_COUNT_MAX: usize = 1_000_000;
/// Maximum depth of template calls, including recursion.
const DEPTH_MAX: usize = 100;

/// How execution continues after a list of nodes.
#[derive(PartialEq)]
enum Flow {
    Normal,
    Break,
    Continue,
}

struct Interpreter<'a> {
    template: &'a Template,
    out: String,
    step_count: usize,
    variables: Vec<(String, Item)>,
}

pub(super) fn run(template: &Template, data: Item) -> Option<String> {
    let variables = vec![(String::new(), data.clone())];
    let mut run = Interpreter { template, out: String::new(), step_count: 0, variables };
    run.nodes(&template.main, &data, 0)?;
    Some(run.out)
}

impl Interpreter<'_> {
    /// Runs `nodes` in a new variable scope.
    fn nodes(&mut self, nodes: &[Node], dot: &Item, depth: usize) -> Option<Flow> {
        let count = self.variables.len();
        let mut flow = Flow::Normal;
        for node in nodes {
            flow = self.node(node, dot, depth)?;
            if flow != Flow::Normal {
                break;
            }
        }
        self.variables.truncate(count);
        Some(flow)
    }

    fn step(&mut self) -> Option<()> {
        self.step_count += 1;
        (self.step_count <= STEP_COUNT_MAX && self.out.len() <= TEXT_SIZE_MAX).then_some(())
    }

    fn node(&mut self, node: &Node, dot: &Item, depth: usize) -> Option<Flow> {
        self.step()?;
        let count = self.variables.len();
        match node {
            Node::Text(text) => self.out.push_str(text),
            Node::Print(pipeline) => {
                let item = self.pipeline(pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    self.out.push_str(&item.show());
                }
            }
            Node::If { condition, then, otherwise } => {
                let nodes = if self.pipeline(condition, dot)?.is_true() { then } else { otherwise };
                let flow = self.nodes(nodes, dot, depth);
                self.variables.truncate(count);
                return flow;
            }
            Node::With { value, then, otherwise } => {
                let item = self.pipeline(value, dot)?;
                let flow =
                    if item.is_true() { self.nodes(then, &item, depth) } else { self.nodes(otherwise, dot, depth) };
                self.variables.truncate(count);
                return flow;
            }
            Node::Range { items, each, otherwise } => return self.range(items, each, otherwise, dot, depth),
            Node::Call { name, argument } => {
                let item = match argument {
                    Some(argument) => self.pipeline(argument, dot)?,
                    None => Item::Missing,
                };
                let nodes = self.template.named.get(name).filter(|_| depth < DEPTH_MAX)?;
                let outer = std::mem::replace(&mut self.variables, vec![(String::new(), item.clone())]);
                self.nodes(nodes, &item, depth + 1)?;
                self.variables = outer;
            }
            Node::Break => return Some(Flow::Break),
            Node::Continue => return Some(Flow::Continue),
        }
        Some(Flow::Normal)
    }

    fn range(&mut self, items: &Pipeline, each: &[Node], otherwise: &[Node], dot: &Item, depth: usize) -> Option<Flow> {
        let count = self.variables.len();
        let value = self.commands(items, dot)?;
        let pairs: Box<dyn Iterator<Item = (Item, Item)>> = match value {
            Item::Missing | Item::Nil => Box::new(std::iter::empty()),
            Item::List(items) => {
                Box::new((0..items.len()).map(move |index| (Item::Int(index as i64), items[index].clone())))
            }
            Item::Map(members) => {
                let pairs: Vec<_> =
                    members.iter().map(|(name, item)| (Item::Text(name.as_str().into()), item.clone())).collect();
                Box::new(pairs.into_iter())
            }
            // Ranging over an integer `n` yields `0..n` as both key and value.
            Item::Int(max) if items.variables.len() < 2 => {
                Box::new((0..max).map(|index| (Item::Int(index), Item::Int(index))))
            }
            _ => return None,
        };
        let mut is_empty = true;
        for (key, item) in pairs {
            is_empty = false;
            self.step()?;
            match items.variables.as_slice() {
                [] => {}
                [one] => self.set(one, item.clone(), items.declares)?,
                [first, second, ..] => {
                    self.set(first, key, items.declares)?;
                    self.set(second, item.clone(), items.declares)?;
                }
            }
            let flow = self.nodes(each, &item, depth)?;
            self.variables.truncate(count);
            if flow == Flow::Break {
                break;
            }
        }
        if is_empty { self.nodes(otherwise, dot, depth) } else { Some(Flow::Normal) }
    }

    fn set(&mut self, name: &str, item: Item, declares: bool) -> Option<()> {
        if declares {
            self.variables.push((name.to_owned(), item));
        } else {
            self.variables.iter_mut().rev().find(|(known, _)| known == name)?.1 = item;
        }
        Some(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Item) -> Option<Item> {
        let item = self.commands(pipeline, dot)?;
        for name in &pipeline.variables {
            self.set(name, item.clone(), pipeline.declares)?;
        }
        Some(item)
    }

    fn commands(&mut self, pipeline: &Pipeline, dot: &Item) -> Option<Item> {
        let mut item = None;
        for command in &pipeline.commands {
            item = Some(self.command(command, dot, item)?);
        }
        item
    }

    /// `piped`, the result of the previous command, becomes the last argument.
    fn command(&mut self, Command(operands): &Command, dot: &Item, piped: Option<Item>) -> Option<Item> {
        self.step()?;
        let (first, rest) = operands.split_first()?;
        let Operand::Function(name) = first else {
            return if piped.is_none() { self.operand(first, dot) } else { None };
        };
        if matches!(name.as_str(), "and" | "or") {
            let mut item = None;
            for operand in rest {
                let next = self.operand(operand, dot)?;
                if next.is_true() == (name == "or") {
                    return Some(next);
                }
                item = Some(next);
            }
            return piped.or(item);
        }
        let mut arguments: Vec<Item> = rest.iter().map(|operand| self.operand(operand, dot)).collect::<Option<_>>()?;
        arguments.extend(piped);
        functions::call(name, &arguments)
    }

    fn operand(&mut self, operand: &Operand, dot: &Item) -> Option<Item> {
        match operand {
            Operand::Constant(item) => Some(item.clone()),
            Operand::Dot => Some(dot.clone()),
            Operand::Variable(name) => {
                self.variables.iter().rev().find(|(known, _)| known == name).map(|(_, item)| item.clone())
            }
            Operand::Function(name) => functions::call(name, &[]),
            Operand::Pipeline(pipeline) => self.pipeline(pipeline, dot),
            Operand::Member { of, name } => self.operand(of, dot)?.member(name),
        }
    }
}
