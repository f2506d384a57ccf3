// Waits for the leader's verdict on the deployment of a fleet, and shows the fleet's summary meanwhile.

import { equal } from '../../../core/base/equal.ts'
import { hasCode } from '../../../core/base/error.ts'
import { minuteMs } from '../../../core/base/time.ts'
import type { HistoryJson } from '../../../core/stack/history-json.ts'
import type { FleetJson } from '../../../core/status/fleet-json.ts'
import { formatCount, formatNames } from '../../../core/status/wording.ts'
import type { TaskJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { progressWriter, writeContinuing } from '../output/progress-lines.ts'
import { hasFailedSince, isFailure, oldestFirst } from '../services/obstacles.ts'
import type { WaitOptions, WaitResult } from '../services/progress.ts'
import { absenceText } from '../services/progress.ts'
import { readLastSnapshots } from '../services/service-snapshots.ts'
import { taskExplainer } from '../services/task-explainer.ts'
import { type PollEnding, pollWithinLimit } from '../wait-limit.ts'
import { stackPath } from './stack-list.ts'

interface FleetDeployment {
  readonly stack: string
  readonly revision: number
  /** The IDs of the stack's services. */
  readonly ids: readonly string[]
}

/** If all nodes lack something that a task needs, they get this long, because a node may be rebooting. */
const blockedMsMax = minuteMs
/** The summary is asked for this often, because it examines every node. */
const summaryEveryMs = { least: 1_000, perNode: 5 }
const namedNodesMax = 3
/** A node may never finish the trial of a new secret. */
const secretMsMax = 10 * minuteMs
const secretWarnings = [
  ['trying', 'a task with a secret of its own has not passed its trial yet'],
  ['rejected', 'a new secret has failed, and the previous one stays in use'],
] as const

/** Reports whether the leader has its verdict, or cannot have one until a node returns. */
export function isSettled({ Rollout: { State, AwaitsNodes } }: HistoryJson): boolean {
  return State === 'finished' || State === 'failed' || AwaitsNodes === true
}

/** Pass the result to `checkWait`. */
export async function waitOnFleet(
  context: CommandContext,
  deployment: FleetDeployment,
  { isQuiet, isBrief }: WaitOptions,
): Promise<WaitResult> {
  const { api, flags, io } = context
  const { stack, revision } = deployment
  const write = progressWriter(io.stdout, { isQuiet })
  const startMs = io.now()
  let [shownAtMs, movedAtMs] = [-Infinity, startMs]
  let fleet: FleetJson | undefined
  let error: string | undefined
  let isRollback = false
  let hasAdmitted: boolean
  let isFinished = false
  const poll = async (signal: AbortSignal): Promise<boolean> => {
    const request = { signal, headers: { 'skep-read': 'strict' } }
    const history = await api.get<HistoryJson>(stackPath(stack, 'history'), request)
    isRollback = history.Rollout.Kind === 'rollback'
    if (history.Current !== revision) {
      fleet = undefined
      if (!isFinished) error = `revision ${revision} of stack ${stack} did not finish`
      return true
    }
    const pauseMs = Math.max(
      summaryEveryMs.least,
      summaryEveryMs.perNode * (fleet?.Nodes.length ?? 0),
    )
    if ((isFinished || !isSettled(history)) && io.now() < shownAtMs + pauseMs) return false
    isFinished = history.Rollout.State === 'finished'
    const before = fleet
    fleet = await api.get<FleetJson>(stackPath(stack, 'nodes'), request)
    hasAdmitted ||= before !== undefined && heldCountOf(fleet) < heldCountOf(before)
    shownAtMs = io.now()
    write({ id: stack, action: fleet.Summary })
    const { current, updating } = fleet.Counts
    if (current || updating) movedAtMs = io.now()
    if (history.Rollout.State === 'failed')
      error = `revision ${revision} of stack ${stack} failed: ${history.Rollout.Failure}`
    else if (io.now() >= movedAtMs + blockedMsMax)
      error = `no node can start revision ${revision} of stack ${stack}; the cluster keeps trying`
    // A box's new secret is not a release, so the revision does not wait for its trial.
    const isTrying =
      isFinished &&
      io.now() < startMs + secretMsMax &&
      fleet.Nodes.some(({ Secret }) => Secret === 'trying')
    return error !== undefined || (isSettled(history) && !isTrying)
  }
  const wait = (): Promise<PollEnding> =>
    pollWithinLimit(context, (signal) =>
      poll(signal).catch((cause: unknown) => {
        if (hasCode(cause, 'unavailable')) return false
        throw cause
      }),
    )
  // --timeout counts from each node's admission, so the wait goes on while nodes are admitted.
  let ending: PollEnding
  do {
    hasAdmitted = false
    ending = await wait()
  } while (ending === 'timeout' && hasAdmitted && !isBrief)
  if (ending === 'interrupted') writeContinuing(write, `agent stack nodes ${stack}`)
  else await explainTasks(context, deployment, startMs, fleet)
  if (ending === 'timeout' && !isBrief)
    error = `stack ${stack} was not ready within ${flags.text('timeout')}, and continues in the background: run "agent stack nodes ${stack}"`
  for (const warning of fleet ? warningsOf(fleet, isRollback) : []) writeWarning(io, warning)
  // A script that repeated a successful rollback would undo one more revision.
  if (!isRollback) error ??= fleet && nodeError(fleet)
  return { ending, errors: error === undefined ? [] : [error] }
}

function heldCountOf({ Nodes }: FleetJson): number {
  return Nodes.filter(({ IsHeld }) => IsHeld).length
}

/** A node that still serves its old version, or is down, causes only a warning, unless it is meant to test a pilot. */
export function nodeError({ Stack, Revision, Pilot, Nodes }: FleetJson): string | undefined {
  const failed = Nodes.filter(
    ({ State, IsHeld, HasOutage, IsDown }) =>
      State === 'failed' && !IsHeld && ((HasOutage && !IsDown) || Pilot),
  )
  if (failed.length === 0) return undefined
  return `revision ${Revision} of stack ${Stack} has failed on ${formatNames(failed.map(({ Name }) => Name))}, and stays deployed: deploy a correction${Pilot ? ' with --only' : ''}, or roll the stack back`
}

/** Shows the last output of one failed task of each service, or else the problem with one of its ports. */
async function explainTasks(
  { api, io }: CommandContext,
  { ids }: FleetDeployment,
  startMs: number,
  fleet: FleetJson | undefined,
): Promise<void> {
  const current = new Set(fleet?.Nodes.flatMap(({ ID, State }) => (State === 'current' ? ID : [])))
  const explain = taskExplainer(api, (text) => writeLine(io.stderr, text))
  for (const { service, tasks } of (await readLastSnapshots(api, ids)).values()) {
    const name = service.Spec?.Name ?? service.ID
    const sorted = oldestFirst(tasks)
    // The old version may have gone on crashing until the release repaired it.
    const working = new Map(
      sorted.filter((task) => !isFailure(task)).map((task) => [task.NodeID, task.Spec]),
    )
    const isRepaired = ({ NodeID = '', Spec }: TaskJson): boolean =>
      current.has(NodeID) && !equal(Spec, working.get(NodeID) ?? Spec)
    const failed = sorted.findLast((task) => hasFailedSince(task, startMs) && !isRepaired(task))
    const [port] = tasks.flatMap(({ Status }) => Status?.PortWarnings ?? [])
    if (failed !== undefined) await explain(name, failed, true)
    else if (port !== undefined) writeWarning(io, `${name}: ${port}`)
  }
}

function warningsOf(
  { Stack, Revision, Nodes, Pilot }: FleetJson,
  isRollback: boolean,
): readonly string[] {
  const Absent = Nodes.filter(({ IsDown }) => IsDown).length
  const Inactive = Nodes.filter(({ State }) => State === 'inactive').length
  const absence = absenceText({ Present: Nodes.length - Absent - Inactive, Absent, Inactive })
  const troubled = Nodes.filter(
    ({ TaskID, Wait = '' }) => TaskID !== '' || ['unfit', 'unprepared', 'download'].includes(Wait),
  )
  const warnings = troubled
    .slice(0, namedNodesMax)
    .map(({ Name, Message }) => `${Name}: ${Message}.`)
  if (troubled.length > namedNodesMax)
    warnings.push(
      `"agent stack nodes ${Stack}" lists all ${troubled.length} nodes that have failed or wait.`,
    )
  // A repeated rollback without a number would undo one more revision.
  const again = isRollback
    ? `"agent stack rollback --now ${Stack} ${Revision}"`
    : 'the command again with --now'
  const times = Nodes.flatMap(({ State, OpensAt }) => (State === 'held' && OpensAt) || [])
  if (times.length > 0)
    warnings.push(
      `${Stack}: ${formatCount(times.length, 'node')} will take this revision in an update window, the first at ${times.sort()[0]}. To update them now, run ${again}.`,
    )
  const retry = Nodes.find(({ Wait }) => Wait === 'retry')
  if (retry !== undefined) warnings.push(`${retry.Name}: ${retry.Message}.`)
  const paused = Nodes.filter(
    ({ State, IsHeld, Message }) => State === 'inactive' && IsHeld && Message,
  )
  if (paused.length > 0 && Pilot === undefined)
    warnings.push(
      `${Stack}: the pause keeps this revision from ${formatNames(paused.map(({ Name }) => Name))}.`,
    )
  for (const [state, text] of secretWarnings) {
    const names = Nodes.filter(({ Secret }) => Secret === state).map(({ Name }) => Name)
    if (names.length > 0) warnings.push(`${Stack}: ${text} on ${formatNames(names)}.`)
  }
  if (absence !== undefined && Pilot === undefined) warnings.push(`${Stack}: ${absence}`)
  return warnings
}
