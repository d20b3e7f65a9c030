//! `backup drill`: a real restore into a real node, which exists only while the command runs.

use std::ffi::OsString;
use std::time::Duration;

use elastickv_proto::v1;
use elastickv_repository::Contents;
use elastickv_types::Timestamp;
use futures_util::future::join;
use tokio::time::Instant;

use super::args::DrillArgs;
use super::recovery_key::{BackupOpener, keys_for_restore};
use super::reports::{DigestSource, DrillReport, RestoreReport};
use super::restore::{perform, scheduled_target};
use super::{BackupTarget, LeaderJob};
use crate::args::CredentialArgs;
use crate::client::{
    CallPlan, ClientCredentials, ClusterAccess, Deadlines, Session, Survey, TimeLimit, backup_rpc,
};
use crate::demo::node::DemoNode;
use crate::demo::sandbox::Sandbox;
use crate::error::{CliError, Code, Warning};
use crate::output::amounts::{Decimal, Millis};
use crate::report::CommandOutput;
use crate::runner::CommandResult;
use crate::runner::leader::{find_leader, leader_target};
use crate::setup::args::NewNode;
use crate::setup::bundles::{BUNDLED_KEK, ClusterPlan};
use crate::setup::init::{context_entry, write_files};

const NAME: &str = "drill";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const DEADLINES: Deadlines =
    Deadlines { call: None, command: Duration::from_mins(2), all_data: Duration::from_hours(30 * 24) };

pub(crate) async fn run(session: &Session, args: &DrillArgs) -> CommandResult<DrillReport> {
    let given = args.source.target.as_deref().map(BackupTarget::parse).transpose()?;
    let opener = BackupOpener::new(&args.keks, &args.recovery)?;
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let sandbox = Sandbox::create(&parent, NAME, args.server.as_deref())?;
    let live = session.with_call_time_limit(find_leader(session, None)).await;
    let target = match given {
        Some(target) => target,
        None => scheduled_target(session, live.as_ref().map_err(CliError::clone)?).await?,
    };
    session.progress().say(format!("reading {target}"));
    let moment = args.source.moment(session);
    let repository = target.open()?;
    let description = repository.choose(args.source.id.as_deref(), moment).await?;
    let header = description.header.clone();
    let recovered_keys = match &opener {
        BackupOpener::Recovery(secret) => keys_for_restore(&repository, &description, secret).await?,
        BackupOpener::Kek(_) => Vec::new(),
    };
    let backup = opener.open(repository, description).await?;
    let contents = backup.contents(moment).await?;
    let live = live.and_then(|survey| {
        let other = || CliError::new(Code::BackupOfAnother, "the backup is from another cluster");
        (survey.cluster_id == header.cluster_id.to_string()).then_some(survey).ok_or_else(other)
    });

    session.progress().say("starting a temporary node");
    let (mut node, temporary) = start_node(session, &sandbox, args)?;
    let request = v1::RestoreRequest {
        target: Some(target.to_wire()),
        backup_id: header.id,
        moment: Some(v1::restore_request::Moment::Timestamp(contents.at.get())),
        scope: Some(v1::restore_request::Scope::Verbatim(v1::restore_request::Verbatim {})),
        allow_unencrypted: header.key.is_none(),
        recovered_keys,
        ..v1::RestoreRequest::default()
    };
    let restore = async {
        tokio::select! {
            restored = restore_and_digest(session, &temporary, &target, request) => restored,
            error = wait_for_exit(&mut node) => Err(error),
        }
    };
    // The cluster must begin now, because it keeps old versions only for a short time.
    let expected = async {
        let survey = live.as_ref().map_err(CliError::clone)?;
        digest(session, survey, contents.at.get(), contents.at).await
    };
    let (restored, expected) = join(restore, expected).await;
    let (restored, took, found) = restored?;
    let expected = expected_digest(session, expected, &contents);
    let report = DrillReport {
        restore: RestoreReport::of(&target.to_string(), "all data", &restored),
        values: Decimal(found.values),
        equal: expected.as_ref().map(|(_, digest)| *digest == found.digest),
        digest: found.digest,
        compared_with: expected.map(|(source, _)| source),
        took_ms: took.into(),
        estimated_ms: estimate(took, live.ok().as_ref(), &contents),
    };
    let problem = report.problem();
    Ok(CommandOutput::read(report).with_problem(problem))
}

/// The node needs TLS, because any user of this machine can reach its port.
fn start_node(
    session: &Session,
    sandbox: &Sandbox,
    args: &DrillArgs,
) -> Result<(DemoNode, Session), CliError> {
    let invalid = |_| CliError::new(Code::Unexpected, "invalid name of the temporary node");
    let mut node = DemoNode::new(sandbox, NAME)?;
    // A drill with a recovery key must show that the restore needs no KEK of the cluster.
    let kek = args.keks.uri().filter(|_| args.recovery.recovery_key.is_none());
    let previous_kek = args.keks.kek_previous.iter().filter(|_| kek.is_some());
    let previous_kek =
        Vec::<OsString>::from_iter(previous_kek.flat_map(|uri| ["--kek-previous".into(), uri.into()]));
    let mut plan = ClusterPlan {
        name: NAME.parse().map_err(invalid)?,
        generated_kek: kek.is_none(),
        kek: kek.unwrap_or_else(|| BUNDLED_KEK.to_owned()),
        recovery_keys: Vec::new(),
        data_dir: None,
        also_hosts: Vec::new(),
        redis_port: 0,
        redis_cluster_port: 0,
        dynamodb_port: 0,
        sqs_port: 0,
        s3_port: 0,
        http_port: 0,
        nodes: Vec::new(),
    };
    let (host, port) = (node.address.ip().to_string(), Some(node.address.port()));
    let planned = plan.add(&NewNode { name: NAME.parse().map_err(invalid)?, host, port }, None)?;
    let dir = sandbox.path("cluster");
    write_files(&plan, &dir, session.unix_ms())?;
    // Without garbage collection, the values that have expired since the backup stay readable for the digest.
    let mut flags = ["--gc-rate", "0", "--gc-retention", "720h", "--config"].map(OsString::from).to_vec();
    flags.push(planned.bundle(&dir).join("elastickv.yaml").into());
    flags.extend(previous_kek);
    node.spawn(sandbox, &flags)?;
    let entry = context_entry(&plan, &dir)?;
    let files = CredentialArgs {
        tls_ca: entry.tls_ca,
        tls_cert: entry.tls_cert,
        tls_key: entry.tls_key,
        ..CredentialArgs::default()
    };
    let access = ClusterAccess {
        endpoints: entry.endpoints,
        credentials: ClientCredentials::load(&files)?,
        ..ClusterAccess::default()
    };
    Ok((node, Session::new(access, DEADLINES, None)))
}

async fn wait_for_exit(node: &mut DemoNode) -> CliError {
    while matches!(node.exit_status(), Ok(None)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    CliError::new(Code::Unexpected, format!("the temporary node has ended: {}", node.last_log_line()))
        .state("your cluster and your backups are unchanged")
        .hint("correct the cause; if the disk is too small, choose another one with --dir")
}

async fn restore_and_digest(
    session: &Session,
    temporary: &Session,
    target: &BackupTarget,
    request: v1::RestoreRequest,
) -> Result<(v1::Restored, Duration, v1::DigestValuesResponse), CliError> {
    let survey = loop {
        let is_ready = |survey: &Survey| {
            survey.leader().and_then(|leader| leader.facts()).is_some_and(|node| node.ready)
        };
        match temporary.survey().await {
            Ok(survey) if is_ready(&survey) => break survey,
            _ if temporary.sleep(POLL_INTERVAL).await => {}
            _ => return Err(CliError::new(Code::NotReady, "the temporary node does not become ready")),
        }
    };
    let began = Instant::now();
    let job = LeaderJob::reading(temporary, &survey, Some(target))?.showing(session.progress());
    let restored = perform(&job, request).await?;
    let took = began.elapsed();
    session.progress().say("computing the digests");
    let found = digest(temporary, &survey, restored.commit_ts, Timestamp::from_u64(restored.at)).await?;
    Ok((restored, took, found))
}

async fn digest(
    session: &Session,
    survey: &Survey,
    timestamp: u64,
    unexpired_at: Timestamp,
) -> Result<v1::DigestValuesResponse, CliError> {
    session.begin_step_on_all_data();
    let plan = CallPlan { time_limit: TimeLimit::Work, ..CallPlan::read(leader_target(survey)) };
    let request = v1::DigestValuesRequest { timestamp, unexpired_at: unexpired_at.get() };
    Ok(session.call(plan, &request, backup_rpc::digest_values).await?.message)
}

/// Only the manifest of a full copy has a digest.
fn expected_digest(
    session: &Session,
    of_cluster: Result<v1::DigestValuesResponse, CliError>,
    contents: &Contents,
) -> Option<(DigestSource, String)> {
    match (of_cluster, contents.manifests.as_slice()) {
        (Ok(response), _) => Some((DigestSource::Cluster, response.digest)),
        (Err(_), [full]) => Some((DigestSource::Manifest, full.digest?.to_string())),
        (Err(error), _) => {
            let text = format!("could not compare the digest with the cluster: {}", error.message());
            session.warn(Warning::new(Code::NotLookedAt, text));
            None
        }
    }
}

/// The temporary node has written all data once. Each node of the cluster would write its share of all replicas.
fn estimate(took: Duration, live: Option<&Survey>, contents: &Contents) -> Millis {
    let placement = contents.manifests.last().and_then(|manifest| manifest.placement);
    let share = placement
        .zip(live)
        .map(|(placement, live)| f64::from(placement.replicas) / live.members.len() as f64);
    took.mul_f64(share.unwrap_or(1.0).min(1.0)).into()
}
