//! The commands that change numbers, strings and booleans.

use super::{Call, Outcome};
use crate::document::Kind;
use crate::number::Number;
use crate::text::unquoted;
use crate::{Refusal, Rows, path};

const NOT_A_NUMBER: Refusal = "ERR the value is not a number";
const NOT_A_STRING: Refusal = "ERR the value is not a JSON string: put it in quotation marks";

impl<R: Rows + ?Sized> Call<'_, R> {
    /// JSON.NUMINCRBY and JSON.NUMMULTBY. The result for a legacy path is in a list too.
    pub(super) fn calculate(
        &mut self,
        operation: fn(Number, Number) -> Result<Number, Refusal>,
    ) -> Outcome {
        let path = self.path()?;
        let operand = Number::of(&self.value()?.text).ok_or(NOT_A_NUMBER)?;
        self.end()?;
        if path.is_legacy {
            self.reply.list(1);
        }
        self.edit_each(&path, Kind::Number, |node, editor, reply| {
            let result = operation(node.number().ok_or(NOT_A_NUMBER)?, operand)?;
            result.reply(reply);
            editor.replace_text(node, result.to_text())
        })
    }

    /// JSON.TOGGLE.
    pub(super) fn toggle(&mut self) -> Outcome {
        let path = self.last_path()?;
        self.edit_each(&path, Kind::Boolean, |node, editor, reply| {
            let is_true = node.value != b"true";
            let text = if is_true { "true" } else { "false" };
            if path.is_legacy {
                reply.bytes(text.as_bytes())
            } else {
                reply.integer(is_true.into())
            }
            editor.replace_text(node, text.into())
        })
    }

    /// JSON.STRAPPEND, whose path is optional although it comes first.
    pub(super) fn append_to_strings(&mut self) -> Outcome {
        let path = if self.arguments.count() > 1 { self.path()? } else { path::parse(b".")? };
        let value = self.value()?;
        let added = value.text.strip_prefix(b"\"").ok_or(NOT_A_STRING)?;
        self.end()?;
        self.edit_each(&path, Kind::String, |node, editor, reply| {
            let text = [&node.value[..node.value.len() - 1], added].concat();
            reply.integer(unquoted(&text).len() as i64);
            editor.replace_text(node, text)
        })
    }
}
