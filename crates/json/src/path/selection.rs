//! Finds the values that a path matches, in the order of RFC 9535.

use std::cell::RefCell;

use ringlane_types::limit_errors::COMPLEX_PATH;

use super::patterns::Patterns;
use super::{Segment, Selector};
use crate::Refusal;
use crate::document::{Document, Kind, Node};
use crate::rows::Rows;

const MATCHES_MAX: usize = 1 << 20;

/// The evaluation of one path.
pub(super) struct Selection<'d, R: ?Sized> {
    pub(super) document: &'d Document<'d, R>,
    pub(super) patterns: RefCell<Patterns>,
}

impl<'d, R: Rows + ?Sized> Document<'d, R> {
    pub(crate) fn select(&'d self, segments: &'d [Segment]) -> Result<Vec<Node<'d>>, Refusal> {
        Selection { document: self, patterns: RefCell::default() }.select(self.root, segments)
    }
}

impl<'d, R: Rows + ?Sized> Selection<'d, R> {
    pub(super) fn select(
        &self,
        start: Node<'d>,
        segments: &'d [Segment],
    ) -> Result<Vec<Node<'d>>, Refusal> {
        let (start, segments) = self.follow(start, segments)?;
        let mut nodes = Vec::from_iter(start);
        let mut next = Vec::new();
        for segment in segments {
            self.document.spend(1)?;
            for node in nodes.drain(..) {
                match segment {
                    Segment::Child(selector) => self.apply(selector, &node, &mut next)?,
                    Segment::Descendants(selector) => self.descend(selector, &node, &mut next)?,
                }
            }
            std::mem::swap(&mut nodes, &mut next);
        }
        Ok(nodes)
    }

    /// Follows the first `segments` as far as they can have only one match. Returns that, and the other segments.
    pub(super) fn follow(
        &self,
        mut node: Node<'d>,
        mut segments: &'d [Segment],
    ) -> Result<(Option<Node<'d>>, &'d [Segment]), Refusal> {
        loop {
            let child = match segments.first() {
                Some(Segment::Child(Selector::Name(name))) => self.document.member(&node, name)?,
                Some(Segment::Child(Selector::Index(at))) => self.document.element(&node, *at)?,
                _ => return Ok((Some(node), segments)),
            };
            let Some(child) = child else { return Ok((None, &[])) };
            node = child;
            segments = &segments[1..];
        }
    }

    fn descend(
        &self,
        selector: &'d Selector,
        node: &Node<'d>,
        out: &mut Vec<Node<'d>>,
    ) -> Result<(), Refusal> {
        if !node.is_container() {
            return Ok(());
        }
        self.apply(selector, node, out)?;
        if node.split().is_none() && !has_nested(node.value) {
            return Ok(());
        }
        self.document.visit(node, |entry| self.descend(selector, &entry, out))
    }

    fn apply(
        &self,
        selector: &'d Selector,
        node: &Node<'d>,
        out: &mut Vec<Node<'d>>,
    ) -> Result<(), Refusal> {
        let document = self.document;
        document.spend(1)?;
        match *selector {
            Selector::Name(ref name) => push(document.member(node, name)?, out),
            Selector::Index(index) => push(document.element(node, index)?, out),
            Selector::Wildcard => document.visit(node, |entry| push(Some(entry), out)),
            Selector::Filter(ref condition) => document
                .visit(node, |entry| push(self.holds(condition, entry)?.then_some(entry), out)),
            Selector::Union(ref all) => all.iter().try_for_each(|it| self.apply(it, node, out)),
            Selector::Slice { step, .. } if step == 0 || node.kind() != Kind::Array => Ok(()),
            Selector::Slice { start, end, step } => self.slice(node, [start, end], step, out),
        }
    }

    fn slice(
        &self,
        array: &Node<'d>,
        [start, end]: [Option<i64>; 2],
        step: i64,
        out: &mut Vec<Node<'d>>,
    ) -> Result<(), Refusal> {
        let count = self.document.count(array)? as i64;
        let is_reversed = step < 0;
        // Backwards, the end is the lower bound and is left out, so both move up by one.
        let bound = |index: i64| {
            let index = if index < 0 { index + count } else { index };
            (index + i64::from(is_reversed)).clamp(0, count) as usize
        };
        let [lower, upper] = if is_reversed { [end, start] } else { [start, end] };
        let range = lower.map_or(0, bound)..upper.map_or(count as usize, bound);
        let first = if is_reversed { range.end.saturating_sub(1) } else { range.start };
        let mut index = range.start;
        let before = out.len();
        self.document.visit_elements(array, range, |element| {
            let is_selected = index.abs_diff(first).is_multiple_of(step.unsigned_abs() as usize);
            index += 1;
            push(is_selected.then_some(element), out).map(|()| true)
        })?;
        if is_reversed {
            out[before..].reverse();
        }
        Ok(())
    }
}

/// False if the text of an array or object certainly contains no other.
fn has_nested(text: &[u8]) -> bool {
    memchr::memchr2(b'[', b'{', &text[1..]).is_some()
}

fn push<'d>(node: Option<Node<'d>>, out: &mut Vec<Node<'d>>) -> Result<(), Refusal> {
    out.extend(node);
    if out.len() > MATCHES_MAX { Err(COMPLEX_PATH) } else { Ok(()) }
}
