//! The commands of the golden scripts.
//!
//! ```text
//! group N                                       starts again with an empty group N
//! membership                                    a membership entry
//! begin KIND op=O                               any entry also accepts: at=MS membership=I encrypted=KEY
//! end op=O done|refused|deadline
//! bootstrap op=O storage=K raft=K [last]        cohort=NODE.EPOCH.TOKEN/… created=MS
//! install PURPOSE op=O key=K replaces=K [last]  cohort=… created=MS
//! activate op=O key=K replaces=K [last]
//! rewrap op=O keys=K/… kek=NAME [last]          wrong=K gives key K a wrong commitment
//! close op=O key=K [last]
//! retire op=O key=K closed=I [last]
//! enable-storage op=O [last]
//! enable-raft op=O
//! raise-floor op=O keys=K/…
//! register key=K writer=NODE.EPOCH.TOKEN
//! job start|pause|resume|set-rate|cancel|finish op=O   rate=N, or for finish: encrypted
//! write ts=T                                    one put, or put=K@V/… delete=K/… expire=MS many=N
//!                                               id=R issued=MS, read=T keys=K/… spans=K..K/…
//!                                               ceiling=T oldest=T, nothing
//! with ts=T …                                   adds a write to the entry of the next `write` command
//! ceiling ceiling=T oldest=T
//! requests N from=MS ts=T                       N writes with ids, one per millisecond
//! prewrite start=T ts=T until=MS put=… delete=… locks keys at ts
//! commit start=T ts=T keys=K/…
//! rollback start=T ts=T
//! ended N from=T                                N transactions that are rolled back, one per millisecond
//! locks                                         shows the stored locks
//! rows                                          shows the stored rows
//! past N from=MS                                N past operations, one per second
//! rotations PURPOSE N from=K                    N rotations, to key K and the following ids
//! history                                       shows the number of records
//! state                                         shows the state of the group
//! restart                                       reads the state from the store
//! ```
//!
//! A script refers to operations and requests by name, and each name is mapped to an id. `issued=MS` sets the creation
//! time in the id. The default is the time of the entry. The name `untimed` gives an id without a time. `at=MS` sets
//! the time of an entry. By default, entry N has the time N seconds. A timestamp is written as MS or MS.COUNT.
//!
//! At the end of each script, the log is replayed with several batch sizes. The result must always be the same.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use elastickv_fsm::*;
use elastickv_types::*;
use goldenscript::{ArgumentConsumer, Context};

use super::writes::{self, Result};
use super::{Logged, TestReplica, commitment, key, new_key, operation, origin, refused, show, wrapping};

/// If the replica stores more results than this limit, expensive checks are skipped.
const MAX_CHECKED_RESULTS: usize = 50_000;

#[derive(Default)]
pub struct Script {
    replica: TestReplica,
    operations: BTreeMap<String, OperationId>,
    requests: BTreeMap<String, RequestId>,
    /// The writes that `with` has collected for the next entry.
    next_writes: Vec<Write>,
}

impl goldenscript::Runner for Script {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _context: &Context) -> Result<String> {
        let mut args = command.consume_args();
        let mut output = String::new();
        match command.name.as_str() {
            "group" => {
                self.check_replays();
                self.replica = TestReplica::new(GroupId::from_u64(take_count(&mut args)?).ok_or("group 0")?);
            }
            "membership" => {
                self.replica.append(Logged::Membership);
                output = format!("membership {}\n", self.effective_membership());
            }
            "state" => output = show::state(self.replica.state(), &self.replica.tables),
            "rows" => output.extend(self.replica.rows().into_iter().map(show::row)),
            "locks" => output.extend(self.replica.locks().into_iter().map(show::lock)),
            "history" => output = show::history(&self.replica.control().history),
            "ended" => self.roll_back(take_count(&mut args)?, &mut args)?,
            "with" => self.next_writes.push(writes::write(&mut self.requests, &mut args)?),
            "requests" => self.remember(take_count(&mut args)?, &mut args)?,
            "past" => {
                let from_ms = args.take_key("from").ok_or("no time")?.parse()?;
                self.replica.append(Logged::Past { operations: take_count(&mut args)?, from_ms });
            }
            "rotations" => {
                let (purpose, rotations) = (purpose(&mut args)?, take_count(&mut args)? as u32);
                let first = take_key(&mut args, "from")?.get();
                (first..first + rotations).for_each(|raw| self.rotate(purpose, key(raw)));
            }
            "restart" => self.replica.restart(),
            name => {
                let (form, command) = self.entry(name, &mut args)?;
                output = self.apply(form, &command);
            }
        }
        args.reject_next()?;
        Ok(output)
    }

    fn end_script(&mut self) -> Result<()> {
        self.check_replays();
        Ok(())
    }
}

impl Script {
    fn apply(&mut self, form: EntryForm, command: &Command) -> String {
        let index = self.replica.next_index();
        let decision = self.replica.apply(form, command);
        if self.stored_results() < MAX_CHECKED_RESULTS {
            let known = (self.replica.applied.clone(), self.replica.tables.clone());
            assert_eq!(self.replica.stored(), known, "the stored state differs from the state in memory");
        }
        let mut output = format!("{index}: {}\n", show::answer(&decision.answer));
        for action in &decision.actions {
            writeln!(output, "   {action:?}").unwrap();
        }
        output
    }

    fn entry(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<(EntryForm, Command)> {
        let form = match args.take_key("encrypted") {
            Some(raw) => EntryForm::Encrypted(key(raw.parse()?)),
            None => EntryForm::Clear,
        };
        let command = match name {
            "register" => {
                let key = take_key(args, "key")?;
                let writer = writer(args.take_key("writer").ok_or("no writer")?)?;
                Command::RegisterWriter(WriterRegistryRow { key, writer })
            }
            "write" => {
                let bounds = writes::bounds(args)?;
                self.next_writes.push(writes::write(&mut self.requests, args)?);
                let writes = Writes::of(&std::mem::take(&mut self.next_writes));
                Command::WriteBatch(WriteBatch { bounds, writes })
            }
            "ceiling" => Command::Ceiling(writes::bounds(args)?),
            "prewrite" => Command::PreWrite(writes::prewrite(args)?),
            "commit" => Command::Resolve(writes::resolve(true, args)?),
            "rollback" => Command::Resolve(writes::resolve(false, args)?),
            _ => of_operation(name, self.origin(args)?, self.membership(args)?, args)?,
        };
        Ok((form, command))
    }

    fn origin(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<CommandOrigin> {
        let at: u64 = match args.take_key("at") {
            Some(raw) => raw.parse()?,
            None => self.replica.next_index().get() * 1000,
        };
        let created = args.take_key("issued").map(str::parse).transpose()?.unwrap_or(at);
        let name = args.take_key("op").ok_or("no operation")?;
        let fresh = OperationId::from_bytes(writes::id_of(name, created));
        Ok(origin(*self.operations.entry(name.to_owned()).or_insert(fresh), at))
    }

    fn effective_membership(&self) -> LogId {
        self.replica.state().membership.expect("the first entry is a membership")
    }

    fn membership(&self, args: &mut ArgumentConsumer<'_>) -> Result<LogId> {
        let effective = self.effective_membership();
        let named = args.take_key("membership").map(str::parse).transpose()?.map(LogIndex::new);
        Ok(LogId { index: named.unwrap_or(effective.index), ..effective })
    }

    /// Rotates a key. Prints nothing.
    fn rotate(&mut self, purpose: Purpose, new: KeyId) {
        let replaces = self.replica.control().keys.active(purpose).expect("it is bootstrapped");
        let at = UnixMillis::new(self.replica.next_index().get() * 1000);
        let origin = origin(operation(at.get(), new.get().into()), at.get());
        let membership = self.effective_membership();
        let (kind, deadline) = (OperationKind::Rotate, at.saturating_add(60_000));
        let phase = OperationPhase::Begin { kind, purpose: Some(purpose), since: at, deadline, membership };
        let install = InstallStep { purpose, key: new_key(new, Cohort::default(), at), replaces };
        let step = |last, step| Command::Step(StepCommand { origin: origin.clone(), last, step });
        for command in [
            Command::Operation(OperationCommand { origin: origin.clone(), phase }),
            step(false, OperationStep::Install(Box::new(install))),
            step(true, OperationStep::Activate { key: new, replaces }),
        ] {
            let decided = self.replica.apply(EntryForm::Clear, &command);
            assert!(matches!(decided.answer, CommandAnswer::Done(Ok(_))), "key {new}: {:?}", decided.answer);
        }
    }

    fn stored_results(&self) -> usize {
        let GroupTables { requests, locks } = &self.replica.tables;
        requests.len() + locks.outcomes().count()
    }

    fn check_replays(&self) {
        let sizes: &[usize] =
            if self.stored_results() < MAX_CHECKED_RESULTS { &[1, 2, 1000] } else { &[500] };
        sizes.iter().for_each(|batch_size| self.replica.check_replay(*batch_size));
    }

    /// Applies writes that have request ids. Prints nothing.
    fn remember(&mut self, count: u64, args: &mut ArgumentConsumer<'_>) -> Result<()> {
        let from: u64 = args.take_key("from").ok_or("no time")?.parse()?;
        let first = writes::timestamp(args.take_key("ts").ok_or("no ts")?)?.get();
        let write = |number: u64| Write {
            commit_ts: Timestamp::from_u64(first + number),
            request_id: Some(RequestId::from_bytes(*operation(from + number, 0).as_bytes())),
            reads: None,
            mutations: Mutations::default(),
        };
        for begin in (0..count).step_by(8192) {
            let writes: Vec<_> = (begin..count.min(begin + 8192)).map(write).collect();
            let batch = WriteBatch { writes: Writes::of(&writes), ..WriteBatch::default() };
            let index = self.replica.next_index();
            let written =
                |write: &Write| Ok(CommittedWrite { commit_ts: write.commit_ts, index, repeated: false });
            let expected = CommandAnswer::Writes(writes.iter().map(written).collect());
            self.replica.append(Logged::Command(EntryForm::Clear, Command::WriteBatch(batch), expected));
        }
        Ok(())
    }

    /// Rolls back transactions. Prints nothing.
    fn roll_back(&mut self, count: u64, args: &mut ArgumentConsumer<'_>) -> Result<()> {
        let from = writes::timestamp(args.take_key("from").ok_or("no time")?)?.unix_ms();
        for start in from..from + count {
            let (start_ts, at) = (Timestamp::from_unix_ms(start), Timestamp::from_unix_ms(start + 1));
            let resolve = ResolveCommand { start_ts, at, commit: false, keys: KeyList::default() };
            let expected = CommandAnswer::Resolved(Ok(TransactionResolution::RolledBack { changed: false }));
            self.replica.append(Logged::Command(EntryForm::Clear, Command::Resolve(resolve), expected));
        }
        Ok(())
    }
}

fn of_operation(
    name: &str,
    origin: CommandOrigin,
    membership: LogId,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Command> {
    let phase = |phase| Command::Operation(OperationCommand { origin: origin.clone(), phase });
    let group = |change| Command::Group(GroupCommand { origin: origin.clone(), change });
    let step = match name {
        "begin" => {
            let kind = args.next_pos().ok_or("no kind")?;
            let kind =
                OperationKind::ALL.into_iter().find(|found| found.as_str() == kind).ok_or("no such kind")?;
            let since = origin.at;
            let deadline = since.saturating_add(60_000);
            return Ok(phase(OperationPhase::Begin { kind, purpose: None, since, deadline, membership }));
        }
        "end" => {
            let ending = match args.next_pos().ok_or("no ending")? {
                "done" => OperationEnd::Done { changed: true, first: LogIndex::new(1) },
                "refused" => refused("n3 does not answer"),
                "deadline" => OperationEnd::DeadlinePassed,
                other => return Err(other.into()),
            };
            return Ok(phase(OperationPhase::End(ending)));
        }
        "job" => return Ok(Command::Job(JobCommand { origin, change: job(membership, args)? })),
        "enable-raft" => return Ok(group(GroupChange::EnableRaft { membership })),
        "raise-floor" => {
            let keys = KeyIdSet::new(take_keys(args)?.into_iter().collect()).ok_or("no keys")?;
            return Ok(group(GroupChange::RaiseFloor { keys }));
        }
        "bootstrap" => {
            let cohort = cohort(args)?;
            let (storage, raft) = (take_key(args, "storage")?, take_key(args, "raft")?);
            let created = created(args, origin.at)?;
            let [storage, raft] = [storage, raft].map(|id| new_key(id, cohort.clone(), created));
            OperationStep::Bootstrap(Box::new(BootstrapStep { storage, raft, membership }))
        }
        "install" => {
            let purpose = purpose(args)?;
            let key = new_key(take_key(args, "key")?, cohort(args)?, created(args, origin.at)?);
            let replaces = take_key(args, "replaces")?;
            OperationStep::Install(Box::new(InstallStep { purpose, key, replaces }))
        }
        "activate" => {
            OperationStep::Activate { key: take_key(args, "key")?, replaces: take_key(args, "replaces")? }
        }
        "rewrap" => {
            let kek = args.take_key("kek").unwrap_or("new").to_owned();
            let wrong = args.take_key("wrong").map(str::parse).transpose()?.map(key);
            let keys = take_keys(args)?.into_iter().map(|key| RewrappedKey {
                key,
                commitment: if Some(key) == wrong { Commitment::new([0; 32]) } else { commitment(key) },
                wrapping: wrapping(&kek),
            });
            OperationStep::Rewrap(BoundedList::new(keys.collect()).ok_or("too many")?)
        }
        "close" => OperationStep::Close { key: take_key(args, "key")? },
        "retire" => {
            let closed = LogIndex::new(args.take_key("closed").ok_or("no close index")?.parse()?);
            OperationStep::Retire(RetireStep { key: take_key(args, "key")?, closed, membership })
        }
        "enable-storage" => OperationStep::EnableStorage { membership },
        other => return Err(format!("{other} is no command").into()),
    };
    let last = args.next_pos().map_or(Ok(false), |word| if word == "last" { Ok(true) } else { Err(word) })?;
    Ok(Command::Step(StepCommand { origin, last, step }))
}

fn job(membership: LogId, args: &mut ArgumentConsumer<'_>) -> Result<JobChange> {
    let rate = args.take_key("rate").map(str::parse).transpose()?.and_then(ByteRate::from_u64);
    Ok(match args.next_pos().ok_or("no change")? {
        "start" => JobChange::StartRewrite { rate },
        "pause" => JobChange::Pause,
        "resume" => JobChange::Resume,
        "set-rate" => JobChange::SetRate { rate },
        "cancel" => JobChange::Cancel,
        "finish" => {
            let under = take_key(args, "under")?;
            JobChange::Finish { log_encrypted: args.next_pos() == Some("encrypted"), membership, under }
        }
        other => return Err(other.into()),
    })
}

fn purpose(args: &mut ArgumentConsumer<'_>) -> Result<Purpose> {
    let purpose = args.next_pos().ok_or("no purpose")?;
    Ok(Purpose::ALL.into_iter().find(|found| found.as_str() == purpose).ok_or("no such purpose")?)
}

fn created(args: &mut ArgumentConsumer<'_>, at: UnixMillis) -> Result<UnixMillis> {
    Ok(args.take_key("created").map(str::parse).transpose()?.map_or(at, UnixMillis::new))
}

fn take_count(args: &mut ArgumentConsumer<'_>) -> Result<u64> {
    Ok(args.next_pos().ok_or("no number")?.parse()?)
}

fn take_key(args: &mut ArgumentConsumer<'_>, name: &str) -> Result<KeyId> {
    let raw = args.take_key(name).ok_or_else(|| format!("no {name}"))?;
    Ok(key(raw.parse()?))
}

fn take_keys(args: &mut ArgumentConsumer<'_>) -> Result<Vec<KeyId>> {
    let raw = args.take_key("keys").ok_or("no keys")?;
    raw.split('/').map(|raw| Ok(key(raw.parse()?))).collect()
}

fn cohort(args: &mut ArgumentConsumer<'_>) -> Result<Cohort> {
    let Some(raw) = args.take_key("cohort") else { return Ok(Cohort::default()) };
    let writers = raw.split('/').map(writer).collect::<Result<_>>()?;
    Ok(Cohort::new(writers).ok_or("too many")?)
}

/// Parses NODE.EPOCH.TOKEN. NODE is a name such as `n1` or a full id such as `0x1d4c0`. Full ids let a script
/// create two nodes with the same short id.
fn writer(raw: &str) -> Result<EncryptionWriter> {
    let [node, epoch, token] =
        raw.split('.').collect::<Vec<_>>().try_into().map_err(|_| "not three parts")?;
    let node = match node.strip_prefix("0x") {
        Some(id) => FullNodeId::from_u64(u64::from_str_radix(id, 16)?).ok_or("node 0")?,
        None => FullNodeId::of_name(node),
    };
    let token = LoadToken::new(writes::number_of(token));
    Ok(EncryptionWriter { node, epoch: LocalEpoch::new(epoch.parse()?), token })
}
