//! All limits of expressions. None is based on time, so evaluation has the same outcome on every machine.

pub(crate) const SOURCE_SIZE_MAX: usize = 4 << 10;
pub(crate) const NODE_COUNT_MAX: usize = 1_000;
/// Maximum nesting of brackets, arguments and branches.
pub(crate) const NESTING_MAX: u16 = 32;
/// Maximum AST depth, where each chained operator adds a level. Evaluation recurses this deep on the caller's stack.
pub(crate) const DEPTH_MAX: usize = 200;
/// Stack size for the parser, which also recurses along operator chains.
pub(crate) const PARSER_STACK_SIZE: usize = 32 << 20;
/// Memory limits for a regular expression, as an NFA and as a DFA table.
pub(crate) const PATTERN_SIZE_MAX: usize = 256 << 10;
pub(crate) const PATTERN_TABLE_SIZE_MAX: usize = 1 << 20;

/// Maximum steps per evaluation. A step evaluates a node, compares an element, or reads [`STEP_READ_SIZE`] bytes.
pub(crate) const STEP_COUNT_MAX: u32 = 100_000;
/// Bytes read per step.
pub(crate) const STEP_READ_SIZE: usize = 64;
/// Maximum bytes of strings, lists and maps that one evaluation creates, and the maximum size of its JSON result.
pub(crate) const OUTPUT_SIZE_MAX: usize = 2 << 20;
/// Maximum nesting depth of JSON results, which is the most that the JSON parser accepts.
pub(crate) const JSON_DEPTH_MAX: usize = 127;
