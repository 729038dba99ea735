//! Runs long reads in *turns*, steps with a bounded amount of work: first on the thread of the caller's runtime, for a
//! time too short to delay other requests, then on a helper. Reads of data that is not in memory go to helpers that
//! only wait for disks.

use std::ops::ControlFlow;

use dolmen_grpc::Hold;
use dolmen_machine::txn::{ReadError, ReadOnly};
use dolmen_machine::{ApplyError, Response, Unread};
use dolmen_mvcc::{Budget, RangeError, RangeRead, RangeResult};

use crate::state::server::Local;
use crate::status::Status;

/// Number of turns (calls of [`Turns::turn`]) before a read moves from the caller's thread to a helper thread: about
/// two milliseconds of work. Turns are counted rather than timed, because a clock would include time in which other
/// threads ran, and a busy machine would then move reads that are almost finished.
const TURNS: u32 = 8;

/// A read that can be interrupted.
pub trait Turns: Send + 'static {
    type Output;

    /// Continues the read until the work allowed by `budget` is done; returns the result if it is complete.
    ///
    /// # Errors
    /// The store is damaged; or the read needs the disk and the budget does not allow to wait for it
    /// ([`RangeError::is_cold`]), in which case it can continue later.
    fn turn(&mut self, budget: &mut Budget) -> Result<Option<Self::Output>, RangeError>;

    /// Approximate memory held by what has been read, in bytes.
    fn held_bytes(&self) -> usize;
}

impl Turns for RangeRead {
    type Output = RangeResult;

    fn turn(&mut self, budget: &mut Budget) -> Result<Option<RangeResult>, RangeError> {
        Self::turn(self, budget)
    }

    fn held_bytes(&self) -> usize {
        Self::held_bytes(self)
    }
}

impl Turns for Box<Unread> {
    type Output = Response;

    fn turn(&mut self, budget: &mut Budget) -> Result<Option<Response>, RangeError> {
        Unread::turn(self, budget)
    }

    fn held_bytes(&self) -> usize {
        Unread::held_bytes(self)
    }
}

/// Evaluates the compares of a transaction.
impl Turns for ReadOnly {
    type Output = Result<Box<Unread>, ApplyError>;

    fn turn(&mut self, budget: &mut Budget) -> Result<Option<Self::Output>, RangeError> {
        match Self::turn(self, budget) {
            Ok(compared) => Ok(compared.map(|unread| Ok(Box::new(unread)))),
            Err(ReadError::Outcome(error)) => Ok(Some(Err(error))),
            Err(ReadError::Log(error)) => Err(error),
        }
    }

    fn held_bytes(&self) -> usize {
        0
    }
}

/// Runs a read to its end. `then` processes the result on the thread that has read it.
///
/// The first steps of the read run before the future is created. That keeps the read's state out of the future, which
/// would otherwise be larger for every call.
///
/// # Errors
/// A damaged store, too many long reads or disk reads, or no memory left for results in flight.
pub fn in_turns<R: Turns, T: Send + 'static>(
    local: &Local,
    mut read: R,
    then: impl FnOnce(R::Output) -> T + Send + 'static,
) -> impl Future<Output = Result<T, Status>> {
    let ended = (0..TURNS).find_map(|_| read.turn(&mut Budget::turn().nonblocking()).transpose());
    let begun = match ended {
        Some(Ok(result)) => ControlFlow::Break(Ok(then(result))),
        Some(Err(error)) if !error.is_cold() => ControlFlow::Break(Err(local.read_failed(error))),
        cold => {
            let work = Work { read, then, hold: local.server.budget.hold() };
            ControlFlow::Continue(Box::pin(on_helpers(local, work, cold.is_some())))
        }
    };
    async move {
        match begun {
            ControlFlow::Break(result) => result,
            ControlFlow::Continue(rest) => rest.await,
        }
    }
}

/// A read in progress.
struct Work<R, F> {
    read: R,
    then: F,
    hold: Hold,
}

/// The reason why a helper has stopped running a read.
enum End<W, T> {
    Done(T),
    /// The read needs the disk, and must continue on the disk threads.
    Cold(W),
    Failed(RangeError),
    Refused(Status),
}

async fn on_helpers<R: Turns, T: Send + 'static>(
    local: &Local,
    mut work: Work<R, impl FnOnce(R::Output) -> T + Send + 'static>,
    mut is_cold: bool,
) -> Result<T, Status> {
    let helpers = &local.server.helpers;
    loop {
        let mut held = Some(work);
        let turn = move || {
            let mut work = held.take().expect("a read ends once");
            let mut budget = if is_cold { Budget::turn() } else { Budget::turn().nonblocking() };
            ControlFlow::Break(match (work.read.turn(&mut budget), work.hold.set(work.read.held_bytes())) {
                (Err(error), _) if error.is_cold() => End::Cold(work),
                (Err(error), _) => End::Failed(error),
                (_, Err(status)) => End::Refused(status),
                (Ok(Some(result)), _) => End::Done((work.then)(result)),
                (Ok(None), _) => {
                    held = Some(work);
                    return ControlFlow::Continue(());
                }
            })
        };
        let end = if is_cold { helpers.on_disk(turn).await } else { helpers.in_turns(turn).await };
        work = match end? {
            End::Done(result) => return Ok(result),
            End::Cold(work) => work,
            End::Failed(error) => return Err(local.read_failed(error)),
            End::Refused(status) => return Err(status),
        };
        is_cold = true;
    }
}
