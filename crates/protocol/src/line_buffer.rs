//! A fixed-size buffer for assembling reply lines before they are written to the output.

use arrayvec::ArrayVec;

/// A line assembled on the stack, so that the output reserves space once. The default size holds
/// the longest `VALUE` line; overflow is a broken invariant.
pub(crate) struct LineBuffer<const BYTES: usize = 320>(ArrayVec<u8, BYTES>);

impl<const BYTES: usize> LineBuffer<BYTES> {
    #[inline]
    pub(crate) fn new() -> Self {
        Self(ArrayVec::new_const())
    }

    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.try_extend_from_slice(bytes).expect("the buffer holds the longest line of its kind");
    }

    #[inline]
    pub(crate) fn number(&mut self, number: impl itoa::Integer + TryInto<u8>) {
        // A fixed-length copy avoids a call to `memcpy`.
        match number.try_into() {
            Ok(small @ ..10) => self.push(&[b'0' + small]),
            Ok(small @ ..100) => self.push(&[b'0' + small / 10, b'0' + small % 10]),
            _ => self.push(itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    #[inline]
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}
