//! Client-side caching: CLIENT TRACKING and CLIENT CACHING select the keys for which a client
//! receives invalidations.

use super::RespDecoder;
use super::invocation::Invocation;
use crate::Step;
use crate::resp::options::{Refusal, SYNTAX, integer, is_on, shown};
use crate::resp::{ChannelCommand, RespCommand, RespQuery, Tracking, TrackingMode};
use ringlane_types::command::Access;
use ringlane_types::wire::{CodecError, Reader};

/// A client's tracking state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tracked {
    mode: TrackingMode,
    no_loop: bool,
    /// CLIENT CACHING has overridden the mode's default for the next command.
    is_exception: bool,
}

impl Tracked {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend([self.mode as u8, self.no_loop.into(), self.is_exception.into()]);
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        use TrackingMode::*;
        let [mode, no_loop, is_exception] = reader.array()?;
        let mode = [Off, Reads, OptIn, OptOut, Broadcast].get(usize::from(mode));
        let mode = *mode.ok_or(CodecError::Unknown)?;
        Ok(Self { mode, no_loop: no_loop != 0, is_exception: is_exception != 0 })
    }

    /// Whether the client's current reads are tracked.
    fn holds(self) -> bool {
        match self.mode {
            TrackingMode::Off | TrackingMode::Broadcast => false,
            TrackingMode::Reads => true,
            TrackingMode::OptIn => self.is_exception,
            TrackingMode::OptOut => !self.is_exception,
        }
    }
}

const MODE_SWITCH: Refusal = Refusal::Borrowed(
    "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
     re-enabling it with a different mode.",
);
const OPTION_SWITCH: Refusal = Refusal::Borrowed(
    "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
     re-enabling it with a different mode.",
);

impl RespDecoder {
    /// Whether the client has tracking enabled.
    pub fn is_tracking(&self) -> bool {
        self.tracked().mode != TrackingMode::Off
    }

    /// The id of the connection that receives the invalidations: 0 for this connection, -1 if
    /// tracking is off.
    pub fn redirect(&self) -> i64 {
        self.about.as_ref().filter(|_| self.is_tracking()).map_or(-1, |about| about.redirect)
    }

    /// Records that connection `id`, if it is the one that receives the invalidations, is gone.
    pub fn record_broken_redirect(&mut self, id: i64) {
        if self.redirect() == id {
            self.about.get_or_insert_default().is_redirect_broken = true;
        }
    }

    pub(super) fn is_redirect_broken(&self) -> bool {
        self.about.as_ref().is_some_and(|about| about.is_redirect_broken)
    }

    pub(super) fn is_broadcast(&self) -> bool {
        self.tracked().mode == TrackingMode::Broadcast
    }

    /// `CLIENT TRACKING ON|OFF [REDIRECT id] [BCAST] [PREFIX prefix]... [OPTIN] [OPTOUT] [NOLOOP]`
    pub(super) fn choose_tracking<'b>(
        &self,
        mut call: Invocation<'b, '_>,
    ) -> Result<Step<'b>, Refusal> {
        let is_on = is_on(call.argument()?)?;
        let (mut broadcasts, mut opts_in, mut opts_out, mut no_loop) = (false, false, false, false);
        let (mut prefixes, mut redirect) = (Vec::new(), None);
        let mut words = call.few_arguments()?;
        while let Some(word) = words.next() {
            match &word.to_ascii_uppercase()[..] {
                b"BCAST" => broadcasts = true,
                b"OPTIN" => opts_in = true,
                b"OPTOUT" => opts_out = true,
                b"NOLOOP" => no_loop = true,
                b"PREFIX" => prefixes.push(words.next().ok_or(SYNTAX)?),
                b"REDIRECT" if redirect.is_some() => {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                b"REDIRECT" => redirect = Some(integer(words.next().ok_or(SYNTAX)?)?),
                _ => return Err(SYNTAX),
            }
        }
        let mode = match (broadcasts, opts_in, opts_out) {
            _ if !is_on => TrackingMode::Off,
            (true, ..) => TrackingMode::Broadcast,
            (_, true, _) => TrackingMode::OptIn,
            (_, _, true) => TrackingMode::OptOut,
            _ => TrackingMode::Reads,
        };
        let former = self.tracked().mode;
        let switches = is_on && former != TrackingMode::Off && former != mode;
        if is_on && !broadcasts && !prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
        }
        if switches && [former, mode].contains(&TrackingMode::Broadcast) {
            return Err(MODE_SWITCH);
        }
        if broadcasts && (opts_in || opts_out) {
            return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
        }
        if opts_in && opts_out {
            return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
        }
        if switches {
            return Err(OPTION_SWITCH);
        }
        if mode == TrackingMode::Broadcast {
            if prefixes.is_empty() {
                prefixes.push(b"");
            }
            self.check_prefixes(&prefixes)?;
        }
        let prefixes = call.list(&prefixes);
        let tracking = Tracking { mode, no_loop, prefixes, redirect: redirect.unwrap_or(0) };
        Ok(match redirect {
            // Only the node knows whether there is such a connection.
            Some(_) => call.ask(RespQuery::Redirect(tracking)),
            None => call.channel(ChannelCommand::Track(tracking)),
        })
    }

    /// Each change is reported once, so no prefix may begin with another prefix.
    fn check_prefixes(&self, new: &[&[u8]]) -> Result<(), Refusal> {
        let known = self.about.as_ref().map_or(&[][..], |about| &about.prefixes);
        for (at, prefix) in new.iter().enumerate() {
            let overlaps = |other: &[u8]| other.starts_with(prefix) || prefix.starts_with(other);
            if let Some(other) = known.iter().find(|other| overlaps(other)) {
                return Err(format!(
                    "ERR Prefix '{}' overlaps with an existing prefix '{}'. Prefixes for a single \
                     client must not overlap.",
                    shown(prefix),
                    shown(other)
                )
                .into());
            }
            if let Some(other) = new[at + 1..].iter().find(|other| overlaps(other)) {
                return Err(format!(
                    "ERR Prefix '{}' overlaps with another provided prefix '{}'. Prefixes for a \
                     single client must not overlap.",
                    shown(prefix),
                    shown(other)
                )
                .into());
            }
        }
        Ok(())
    }

    /// Records the client's new tracking options.
    pub fn record_tracking(&mut self, tracking: &Tracking<'_>) {
        let Tracking { mode, no_loop, prefixes, redirect } = *tracking;
        self.set_tracked(Tracked { mode, no_loop, is_exception: false });
        let about = self.about.get_or_insert_default();
        (about.redirect, about.is_redirect_broken) = (redirect, false);
        if mode == TrackingMode::Broadcast {
            about.prefixes.extend(prefixes.map(Into::into));
            about.prefixes.sort_unstable();
        } else {
            about.prefixes = Vec::new();
        }
    }

    /// `CLIENT CACHING YES|NO`
    pub(super) fn choose_caching(&mut self, word: &[u8]) -> Result<(), Refusal> {
        let tracked = self.tracked();
        match (&word.to_ascii_uppercase()[..], tracked.mode) {
            (b"YES", TrackingMode::OptIn) | (b"NO", TrackingMode::OptOut) => {
                self.set_tracked(Tracked { is_exception: true, ..tracked });
                Ok(())
            }
            (b"YES" | b"NO", TrackingMode::Off) => Err("ERR CLIENT CACHING can be called only \
                 when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
                .into()),
            (b"YES", _) => Err("ERR CLIENT CACHING YES is only valid when tracking is enabled in \
                                OPTIN mode."
                .into()),
            (b"NO", _) => Err("ERR CLIENT CACHING NO is only valid when tracking is enabled in \
                               OPTOUT mode."
                .into()),
            _ => Err(SYNTAX),
        }
    }

    /// `CLIENT TRACKINGINFO`
    pub(super) fn describe_tracking<'b>(&self, call: &Invocation<'b, '_>) -> Step<'b> {
        let Tracked { mode, no_loop, is_exception } = self.tracked();
        let is_on = mode != TrackingMode::Off;
        let flags = [
            (!is_on, "off"),
            (is_on, "on"),
            (mode == TrackingMode::Broadcast, "bcast"),
            (mode == TrackingMode::OptIn, "optin"),
            (mode == TrackingMode::OptIn && is_exception, "caching-yes"),
            (mode == TrackingMode::OptOut, "optout"),
            (mode == TrackingMode::OptOut && is_exception, "caching-no"),
            (no_loop, "noloop"),
            (self.is_redirect_broken(), "broken_redirect"),
        ];
        let prefixes = self.about.as_ref().map_or(&[][..], |about| &about.prefixes);
        call.data(|reply| {
            reply.map(3);
            reply.bytes(b"flags");
            reply.set(flags.iter().filter(|(holds, _)| *holds).count());
            flags
                .iter()
                .filter(|(holds, _)| *holds)
                .for_each(|(_, flag)| reply.bytes(flag.as_bytes()));
            reply.bytes(b"redirect");
            reply.integer(self.redirect());
            reply.bytes(b"prefixes");
            reply.list(prefixes.len());
            prefixes.iter().for_each(|prefix| reply.bytes(prefix));
        })
    }

    /// Marks a step if the client must be notified when the keys that the step reads change.
    pub(super) fn mark_tracked(&mut self, step: &mut Step<'_>) {
        use RespCommand::*;
        let tracked = self.tracked();
        if tracked.mode == TrackingMode::Off {
            return;
        }
        let reads = self.command.is_some_and(|it| {
            it == Exec || it.runs_script() || it.spec().command.access_max == Access::Read
        });
        if tracked.holds() && reads {
            step.mark_tracked();
        }
        let is_open = self.collected_count().is_some() && self.command != Some(Exec);
        let is_about_client =
            self.command.is_some_and(|command| command.spec().command.name.starts_with("CLIENT"));
        if tracked.is_exception && self.keys.is_none() && !is_open && !is_about_client {
            self.set_tracked(Tracked { is_exception: false, ..tracked });
        }
    }
}
