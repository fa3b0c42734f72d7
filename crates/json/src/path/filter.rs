//! Evaluates the conditions of filters.

use std::cmp::Ordering;

use super::patterns::{COMPILING_STEPS, Dialect, compile};
use super::selection::Selection;
use super::{Condition, Operand, Query};
use crate::Refusal;
use crate::document::{Kind, Node};
use crate::number::Number;
use crate::rows::Rows;
use crate::text::unquoted;

/// The value of an operand.
#[derive(Clone, Copy)]
enum Value<'d> {
    Nothing,
    Node(Node<'d>),
    Count(usize),
}

impl<'d> Value<'d> {
    fn number(self) -> Option<Number> {
        match self {
            Self::Nothing => None,
            Self::Node(node) => node.number(),
            Self::Count(count) => Some(Number::Integer(count as i128)),
        }
    }

    /// The text of a string.
    fn string(self) -> Option<&'d [u8]> {
        let Self::Node(node) = self else { return None };
        (node.kind() == Kind::String).then_some(node.value)
    }
}

impl<'d, R: Rows + ?Sized> Selection<'d, R> {
    /// Whether `condition` holds for the `current` entry.
    pub(super) fn holds(
        &self,
        condition: &'d Condition,
        current: Node<'d>,
    ) -> Result<bool, Refusal> {
        let value = |operand| self.value(operand, current);
        Ok(match condition {
            Condition::Any(list) => self.has_outcome(list, true, current)?,
            Condition::All(list) => !self.has_outcome(list, false, current)?,
            Condition::Not(inner) => !self.holds(inner, current)?,
            Condition::Exists(query) => self.query(query, current)?.0 > 0,
            Condition::Equal(one, other) => self.are_equal(value(one)?, value(other)?)?,
            Condition::Less { operands: [one, other], or_equal } => {
                let [one, other] = [value(one)?, value(other)?];
                is_less(one, other) || *or_equal && self.are_equal(one, other)?
            }
            Condition::Matches { text, pattern, dialect } => {
                match value(text)?.string().zip(value(pattern)?.string()) {
                    Some((text, pattern)) => self.matches(text, pattern, *dialect)?,
                    None => false,
                }
            }
        })
    }

    /// Whether any of the conditions has this `outcome`.
    fn has_outcome(
        &self,
        conditions: &'d [Condition],
        outcome: bool,
        current: Node<'d>,
    ) -> Result<bool, Refusal> {
        for condition in conditions {
            if self.holds(condition, current)? == outcome {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The number of the matches of a query, and the first.
    fn query(
        &self,
        query: &'d Query,
        current: Node<'d>,
    ) -> Result<(usize, Option<Node<'d>>), Refusal> {
        self.document.spend(1)?;
        let start = if query.is_absolute { self.document.root } else { current };
        match self.follow(start, &query.segments)? {
            (Some(node), rest @ [_, ..]) => {
                self.select(node, rest).map(|all| (all.len(), all.first().copied()))
            }
            (only, _) => Ok((only.iter().len(), only)),
        }
    }

    /// Evaluates an operand, and spends the steps for reading its text.
    fn value(&self, operand: &'d Operand, current: Node<'d>) -> Result<Value<'d>, Refusal> {
        let value = match operand {
            Operand::Literal(text) => Value::Node(Node::of_text(text)),
            Operand::Count(query) => Value::Count(self.query(query, current)?.0),
            Operand::Value(query) => match self.query(query, current)? {
                (1, Some(only)) => Value::Node(only),
                _ => Value::Nothing,
            },
            Operand::Length(inner) => match self.value(inner, current)? {
                Value::Node(node) if node.is_container() => {
                    Value::Count(self.document.count(&node)?)
                }
                other => other.string().map_or(Value::Nothing, |text| {
                    Value::Count(String::from_utf8_lossy(&unquoted(text)).chars().count())
                }),
            },
        };
        self.document.spend_on(if let Value::Node(node) = value { node.value.len() } else { 0 })?;
        Ok(value)
    }

    fn are_equal(&self, one: Value<'d>, other: Value<'d>) -> Result<bool, Refusal> {
        let are_same = |one: Number, other| one.compare(other).is_eq();
        match (one, other) {
            (Value::Nothing, Value::Nothing) => Ok(true),
            (Value::Node(one), Value::Node(other)) => {
                self.document.are_equal(&one, &other, are_same)
            }
            _ => Ok(one.number().zip(other.number()).is_some_and(|it| are_same(it.0, it.1))),
        }
    }

    fn matches(&self, text: &[u8], pattern: &[u8], dialect: Dialect) -> Result<bool, Refusal> {
        let mut patterns = self.patterns.borrow_mut();
        let key = (pattern.to_vec(), dialect);
        if !patterns.contains_key(&key) {
            self.document.spend(COMPILING_STEPS)?;
            patterns.insert(key.clone(), compile(&unquoted(pattern), dialect)?);
        }
        // Matching takes time in proportion to both lengths.
        self.document.spend_on(text.len() * pattern.len())?;
        let text = unquoted(text);
        Ok(patterns[&key].as_ref().is_some_and(|it| it.is_match(&String::from_utf8_lossy(&text))))
    }
}

fn is_less(one: Value<'_>, other: Value<'_>) -> bool {
    let numbers = one.number().and_then(|one| Some(one.compare(other.number()?)));
    let strings = || Some(unquoted(one.string()?).cmp(&unquoted(other.string()?)));
    numbers.or_else(strings) == Some(Ordering::Less)
}
