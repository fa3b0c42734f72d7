//! The commands with the `denyoom` flag, which Redis rejects when its memory use exceeds
//! `maxmemory`.

use super::RespCommand;
use ringlane_types::command::Access;

impl RespCommand {
    /// Whether it may take more memory than it frees. Of a script, its flags and its commands decide.
    pub fn may_grow(self) -> bool {
        use RespCommand::*;
        match self {
            FunctionLoad | FunctionRestore => true,
            Del | Unlink | DelIfEq | GetDel | GetEx | Rename | RenameNx | Move => false,
            Expire | PExpire | ExpireAt | PExpireAt | Persist | SMove => false,
            LMPop | BLPop | BRPop | BLMPop | ZMPop | BZPopMin | BZPopMax | BZMPop => false,
            XDel | XTrim | XReadGroup | XAck | XClaim | XAutoClaim => false,
            XGroupSetId | XGroupDestroy | XGroupDelConsumer => false,
            _ if self.spec().function.is_some_and(|function| !function.may_grow()) => false,
            _ => self.spec().command.access_max > Access::Read && !self.runs_script(),
        }
    }
}
