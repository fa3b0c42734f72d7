//! HSETEX, HGETEX and HGETDEL: hash commands that take options and a counted list of fields.

use super::deadlines::DEADLINE_MAX;
use crate::command_context::{CommandContext, NOT_AN_INTEGER, Outcome, Refusal, SYNTAX};
use crate::layout::deadline;
use crate::memory::Memory;
use ringlane_types::call::{KeyCommand, integer};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::EventOverride;

const WRONG_COUNT: Refusal =
    "ERR numfields should be greater than 0 and match the provided number of fields";

/// The options before `FIELDS`.
#[derive(Clone, Copy, Default)]
struct FieldOptions {
    /// Whether the key, and all of the fields, must exist or must not.
    key_exists: Option<bool>,
    fields_exist: Option<bool>,
    deadline: Option<u64>,
    /// KEEPTTL of HSETEX, or PERSIST of HGETEX.
    has_ttl_keyword: bool,
}

/// Records a condition, unless the opposite one was given.
fn require(condition: &mut Option<bool>, exists: bool) -> Outcome {
    if condition.replace(exists) == Some(!exists) { Err(SYNTAX) } else { Ok(()) }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    /// Parses the options and `FIELDS COUNT`.
    fn read_field_options(&mut self, function: KeyCommand) -> Result<FieldOptions, Refusal> {
        let mut options = FieldOptions::default();
        let mut time = None;
        let sets = function == KeyCommand::HSetEx;
        loop {
            let option = self.option().ok_or(SYNTAX)?;
            match &option[..] {
                b"FIELDS" => break,
                _ if function == KeyCommand::HGetDel => return Err(SYNTAX),
                b"NX" | b"XX" if sets => require(&mut options.key_exists, option == b"XX")?,
                b"FNX" | b"FXX" if sets => require(&mut options.fields_exist, option == b"FXX")?,
                b"KEEPTTL" if sets && time.is_none() => options.has_ttl_keyword = true,
                b"PERSIST" if !sets && time.is_none() => options.has_ttl_keyword = true,
                b"EX" | b"PX" | b"EXAT" | b"PXAT" if !options.has_ttl_keyword => {
                    let earlier = time.replace((option.clone(), self.argument()?));
                    earlier.is_none_or(|(unit, _)| unit == option).then_some(()).ok_or(SYNTAX)?;
                }
                _ => return Err(SYNTAX),
            }
        }
        let count =
            usize::try_from(self.integer()?).unwrap_or(0).saturating_mul(1 + usize::from(sets));
        if !self.is_resumed() && (count == 0 || count != self.arguments.count()) {
            return Err(WRONG_COUNT);
        }
        if let Some((unit, time)) = time {
            let time = integer(time).ok_or(NOT_AN_INTEGER)?;
            let base = if unit.ends_with(b"AT") { 0 } else { self.now.as_millis() as i64 };
            let at =
                time.saturating_mul(if unit[0] == b'E' { 1000 } else { 1 }).saturating_add(base);
            options.deadline = Some(match sets {
                _ if time >= 0 && at <= DEADLINE_MAX => at as u64,
                true => return Err("ERR invalid expire time in 'hsetex' command"),
                false => return Err("ERR invalid expire time in 'hgetex' command"),
            });
        }
        Ok(options)
    }

    /// Removes a field whose new deadline has passed.
    fn expire_field_now(&mut self, field: &[u8]) {
        if self.live_head(field).is_some() && self.remove_field(field) {
            self.progress.reported = EventOverride::As(KeyEvent::HExpired);
        }
    }

    /// HSETEX.
    pub(crate) fn set_fields_with_options(&mut self) -> Outcome {
        let options = self.read_field_options(KeyCommand::HSetEx)?;
        let examine = |run: &mut Self| {
            run.check_arguments()?;
            let differing = run.for_arguments(|run| {
                let field = run.argument()?;
                let _ = run.argument()?;
                Ok(options.fields_exist.is_some_and(|it| it != run.live_head(field).is_some()))
            })?;
            run.reply.integer(0);
            Ok(differing == 0 && options.key_exists != Some(run.is_empty()))
        };
        self.in_two_passes(examine, |run| {
            run.for_arguments(|run| {
                let field = run.argument()?;
                let value = run.argument()?;
                let kept = || run.live_head(field).and_then(deadline);
                match if options.has_ttl_keyword { kept() } else { options.deadline } {
                    Some(at) if at <= run.now.as_millis() => run.expire_field_now(field),
                    until => {
                        run.put_field(field, value, until)?;
                        if options.deadline.is_some() {
                            run.progress.reported = EventOverride::As(KeyEvent::HSetAndExpire);
                        }
                    }
                }
                Ok(true)
            })?;
            run.reply.integer(1);
            Ok(())
        })
    }

    /// HGETEX and HGETDEL. The fields change only if the client can take their values.
    pub(crate) fn get_and_change_fields(&mut self, function: KeyCommand) -> Outcome {
        let options = self.read_field_options(function)?;
        let examine =
            |run: &mut Self| run.list_each(Self::field).map(|()| run.may_remove_replied());
        let change = |run: &mut Self| {
            let field = { run.arguments }.next().ok_or(SYNTAX)?;
            run.field()?;
            let Some(old) = run.live_head(field).map(deadline) else { return Ok(()) };
            match options.deadline {
                _ if function == KeyCommand::HGetDel => _ = run.remove_field(field),
                Some(at) if at <= run.now.as_millis() => run.expire_field_now(field),
                Some(at) => _ = run.change_deadline(field, Some(at))?,
                None if options.has_ttl_keyword && old.is_some() => {
                    run.change_deadline(field, None)?;
                    run.progress.reported = EventOverride::As(KeyEvent::HPersist);
                }
                None => {}
            }
            Ok(())
        };
        self.in_two_passes(examine, |run| run.list_each(change))
    }
}
