//! Deprecated aliases of [`Mesh`]'s methods, kept for code that was written against earlier
//! releases.

use ringlane_pubsub::ChangedKey;
use ringlane_types::request::Response;

use super::Mesh;
use crate::core_message::ReplyTo;

impl Mesh {
    /// The former name of [`Self::record_interest`].
    #[deprecated = "use `record_interest`"]
    pub fn note_interest(&self, slot: usize, is_wanted: bool) {
        self.record_interest(slot, is_wanted);
    }

    /// The former name of [`Self::reply`].
    #[deprecated = "use `reply`"]
    pub fn answer(&mut self, core: u32, to: ReplyTo, response: &Response<'_>) {
        self.reply(core, to, response);
    }

    /// The former name of [`Self::replies`].
    #[deprecated = "use `replies`"]
    pub fn answers(&mut self, take: impl FnMut(ReplyTo, &Response<'_>)) -> usize {
        self.replies(take)
    }

    /// The former name of [`Self::notify_change`].
    #[deprecated = "use `notify_change`"]
    pub fn tell_change(&mut self, core: u32, changed: &ChangedKey<'_>) {
        self.notify_change(core, changed);
    }

    /// The former name of [`Self::notify_all_changed`].
    #[deprecated = "use `notify_all_changed`"]
    pub fn tell_all_changed(&mut self, core: u32) {
        self.notify_all_changed(core);
    }

    /// The former name of [`Self::report_receivers`].
    #[deprecated = "use `report_receivers`"]
    pub fn tell_receivers(&mut self, core: u32, to: ReplyTo, receivers: u32) {
        self.report_receivers(core, to, receivers);
    }
}
