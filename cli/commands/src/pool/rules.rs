//! `lote pool set`: changes a pool, and shows its scheduling rules.

use super::node_setup::NodeSetupOptions;
use lote_api::capacity::pools::PoolRulesView;
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_client::reporting::applied_changes::AppliedChanges;
use lote_terminal::output::print_result;
use lote_types::format::duration;
use lote_types::model::{IfCutOff, Mib, PoolRules};
use lote_types::parse::MemorySize;
use lote_types::parse::duration::Seconds;
use lote_types::spec::PoolRulesPatch;

/// The value of a rule; `None` removes the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RuleValue<T>(Option<T>);

fn parse_time(text: &str) -> Result<RuleValue<u32>, String> {
    if text == "none" {
        return Ok(RuleValue(None));
    }
    let Seconds(seconds) =
        text.parse().map_err(|error| format!("{error}; to remove the rule, use `none`"))?;
    u32::try_from(seconds)
        .map(|seconds| RuleValue(Some(seconds)))
        .map_err(|_| format!("`{text}` is too long; to remove the rule, use `none`"))
}

fn parse_memory(text: &str) -> Result<RuleValue<u64>, String> {
    match text {
        "none" => Ok(RuleValue(None)),
        _ => text.parse().map(|memory: MemorySize| RuleValue(Some(memory.mib()))),
    }
}

fn parse_cores(text: &str) -> Result<RuleValue<u32>, String> {
    if text == "none" {
        return Ok(RuleValue(None));
    }
    let cores = text.parse().map_err(|_| {
        format!("`{text}` is not a number of cores; to remove the rule, use `none`")
    })?;
    Ok(RuleValue(Some(cores)))
}

fn parse_if_cut_off(text: &str) -> Result<RuleValue<IfCutOff>, String> {
    Some(text).filter(|text| *text != "none").map(str::parse).transpose().map(RuleValue)
}

#[derive(Debug, clap::Args)]
pub struct PoolSetArguments {
    /// Id of the pool
    pool: String,
    #[command(flatten)]
    setup: NodeSetupOptions,
    /// Use this pool for jobs that do not specify one; `--default=false` undoes this
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    default: Option<bool>,
    /// Time limit of new tasks that do not specify one, e.g. 4h, or `none`
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    default_time: Option<RuleValue<u32>>,
    /// Maximum time limit of new tasks, e.g. 7d, or `none`. Without --default-time, this is also
    /// the limit of tasks that specify none
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    max_time: Option<RuleValue<u32>>,
    /// Memory per core for new jobs that do not request memory, e.g. 4G, or `none`
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory_per_core: Option<RuleValue<u64>>,
    /// Cores to keep free for each unused GPU of a machine; tasks without GPUs cannot take them.
    /// `none` turns this off
    #[arg(long, value_name = "N", value_parser = parse_cores)]
    keep_cores_per_gpu: Option<RuleValue<u32>>,
    /// Let preemptible tasks exceed the per-user limits on cores, memory and GPUs; `--lend=false`
    /// undoes this
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    lend: Option<bool>,
    /// Comma-separated values of Slurm's --qos that make a job preemptible, or `none`
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    preemptible_qos: Option<Vec<String>>,
    /// Stop a task whose GPUs have been idle for this long, e.g. 2h, if stopping it lets another
    /// job start. `none` turns this off. A task is idle if its GPUs have no load and no change in
    /// memory, it uses at most half a core, transfers at most 1 MiB a second, and gets no input. It
    /// is warned after half the time, and is not requeued. The setting applies to tasks that start
    /// afterwards
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    reclaim_idle: Option<RuleValue<u32>>,
    /// Once a job has waited this long, it moves to the front of the queue regardless of fair
    /// share; `none` means one day
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    overdue: Option<RuleValue<u32>>,
    /// Whether the tasks of new jobs keep running (`run`) or are stopped (`stop`) when their worker
    /// loses contact with the coordinators. `run` also lets a second copy start in a real folder.
    /// With `none`, jobs from signed-in users and from Slurm's commands keep running, and all
    /// others are stopped
    #[arg(long, value_name = "run|stop|none", value_parser = parse_if_cut_off)]
    if_cut_off: Option<RuleValue<IfCutOff>>,
    /// How long to wait for an unreachable machine before its tasks restart elsewhere, unless they
    /// write in a real folder (see `lote docs outages`); `none` means five minutes
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    wait_for_machine: Option<RuleValue<u32>>,
    /// Give each task its own /tmp and /dev/shm, which are removed when the task ends. This
    /// requires workers that run as root. The task's /tmp is on the disk of the worker's data
    /// folder
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    private_tmp: Option<bool>,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(arguments: PoolSetArguments) -> anyhow::Result<()> {
    let patch = PoolRulesPatch {
        is_default: arguments.default,
        private_tmp: arguments.private_tmp,
        default_time_s: arguments.default_time.map(|rule| rule.0),
        max_time_s: arguments.max_time.map(|rule| rule.0),
        memory_per_core_mib: arguments.memory_per_core.map(|rule| rule.0),
        keep_cores_per_gpu: arguments.keep_cores_per_gpu.map(|rule| rule.0),
        lends: arguments.lend,
        preemptible_qos: arguments
            .preemptible_qos
            .map(|names| if names == ["none"] { Vec::new() } else { names }),
        reclaim_idle_s: arguments.reclaim_idle.map(|rule| rule.0),
        overdue_s: arguments.overdue.map(|rule| rule.0),
        if_cut_off: arguments.if_cut_off.map(|rule| rule.0),
        wait_s: arguments.wait_for_machine.map(|rule| rule.0),
    };

    let client = client(&arguments.common)?;
    let mut applied = AppliedChanges::default();
    if !arguments.setup.is_empty() {
        arguments.setup.apply(&client, &arguments.pool, &mut applied).await?;
        arguments.setup.warn_about_formula();
    }

    let keeps_rules = patch == PoolRulesPatch::default();
    let view: PoolRulesView = if keeps_rules {
        let views = client.ask(routes::LIST_POOL_RULES).await?;
        let found = views.into_iter().find(|view| view.pool.eq_ignore_ascii_case(&arguments.pool));
        found.ok_or_else(|| {
            anyhow::anyhow!("there is no pool `{}`; `lote pool list` shows them", arguments.pool)
        })?
    } else {
        let request = routes::SET_POOL_RULES.at([&arguments.pool]).body(&patch)?;
        applied.explain(client.ask(request).await)?
    };

    let text = if keeps_rules && !arguments.setup.is_empty() {
        format!("pool {} has been updated", view.pool)
    } else {
        render_rules(&view)
    };
    print_result(arguments.common.output, &serde_json::to_value(&view)?, &text)
}

fn render_rules(PoolRulesView { pool, is_default, rules }: &PoolRulesView) -> String {
    let time = |seconds: Option<u32>| {
        seconds.map_or_else(|| "none".to_owned(), |seconds| duration(u64::from(seconds) * 1_000))
    };
    let memory =
        rules.memory_per_core_mib.map_or_else(|| "none".to_owned(), |mib| Mib(mib).to_string());
    let kept_cores =
        rules.keep_cores_per_gpu.map_or_else(|| "none".to_owned(), |cores| cores.to_string());
    let cut_off = match rules.if_cut_off {
        Some(IfCutOff::Run) if rules.may_overlap => "run",
        Some(IfCutOff::Run) => "run (only one copy at a time in a real folder)",
        Some(IfCutOff::Stop) => "stop",
        None => "run (jobs from signed-in users and Slurm commands), stop (all other jobs)",
    };
    let yes_or_no = |rule: bool| if rule { "yes" } else { "no" }.to_owned();
    let qos = if rules.preemptible_qos.is_empty() {
        "none".to_owned()
    } else {
        rules.preemptible_qos.join(",")
    };

    let rows = [
        ("default time limit:", time(rules.default_time_s)),
        ("maximum time limit:", time(rules.max_time_s)),
        ("default memory per core:", memory),
        ("cores reserved per idle GPU:", kept_cores),
        ("a waiting job goes first after:", time(rules.overdue_s.or(Some(PoolRules::OVERDUE_S)))),
        ("tasks of a disconnected worker:", cut_off.to_owned()),
        ("wait for a disconnected worker:", time(rules.wait_s.or(Some(PoolRules::WAIT_S)))),
        ("private /tmp:", yes_or_no(rules.private_tmp)),
        ("preemptible tasks may exceed limits:", yes_or_no(rules.lends)),
        ("preemptible QOS:", qos),
        ("reclaim idle GPUs after:", time(rules.reclaim_idle_s)),
    ];
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = rows.map(|(name, value)| format!("\n  {name:width$} {value}")).concat();
    format!("pool {pool}{}{lines}", if *is_default { ", the default" } else { "" })
}
