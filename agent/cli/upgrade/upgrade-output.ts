// Prints the progress of an upgrade, once or until the upgrade ends. The agent that answers is
// upgraded too, so a failed request is repeated.

import { record, text } from '../../../core/base/loose-json.ts'
import {
  isFutile,
  type NodeProgress,
  type UpgradeProgress,
} from '../../../core/status/upgrade-progress.ts'
import { type CommandContext, exitError } from '../command.ts'
import { interruptible, pollPatiently } from '../interruptible.ts'
import { writeLine } from '../messages.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { type ProgressWriter, progressWriter, writeContinuing } from '../output/progress-lines.ts'

const form: ListForm = {
  typeName: '*upgrade.nodeContext',
  headings: {
    ID: 'ID',
    Hostname: 'NODE',
    State: 'STATE',
    From: 'FROM',
    To: 'TO',
    ReceivedBytes: 'RECEIVED',
    Message: 'DETAILS',
  },
  table: 'table {{.Hostname}}\t{{.From}}\t{{.To}}\t{{.State}}\t{{.Message}}',
}

/** A manager is briefly unreachable after each restart. After this time, the command stops waiting. */
const blockedMsMax = 30_000

export function writeProgress({ io, flags }: CommandContext, progress: UpgradeProgress): void {
  const format = listFormat(form, { format: flags.text('format'), isQuiet: flags.isOn('quiet') })
  if (format === 'json') return io.stdout.writeVerbatim(`${JSON.stringify(progress)}\n`)
  const rows = progress.Nodes.map((node) => ({ fields: { ...node } }))
  if (rows.length > 0) writeList(io.stdout, { form, format, rows })
  if (format === form.table) writeLine(io.stdout, progress.Message)
}

/** Waits for the end of an upgrade, and returns 0 if it ended as requested. Throws otherwise. */
export async function followUpgrade(
  context: CommandContext,
  first: UpgradeProgress,
  isCancellation: boolean,
): Promise<number> {
  const { io, flags } = context
  const isQuiet = flags.isOn('quiet') || flags.isSet('format')
  const write = progressWriter(io.stdout, { isQuiet })
  const last = await interruptible(io, (signal) => watch(context, first, { write, signal }))
  if (last === undefined) {
    writeContinuing(write, 'agent upgrade')
    return 130
  }
  if (flags.isSet('format')) writeProgress(context, last)
  if (
    isCancellation
      ? last.State === 'cancelled'
      : last.State === 'completed' && !isFutile(last.Nodes)
  ) {
    write({ id: '', message: last.Message })
    return 0
  }
  const failed = last.Nodes.filter(
    ({ State }) => isQuiet && (State === 'failed' || State === 'unable'),
  )
  throw exitError(
    [...failed.map((node) => `${node.Hostname}: ${node.Message}`), last.Message].join('\n'),
    1,
  )
}

interface Watch {
  readonly write: ProgressWriter
  readonly signal: AbortSignal
}

/** Returns the last progress, or undefined after Ctrl-C. */
async function watch(
  context: CommandContext,
  first: UpgradeProgress,
  how: Watch,
): Promise<UpgradeProgress | undefined> {
  const { io } = context
  const lines = new Map<string, string>()
  let unblockedAtMs = io.now()
  for (let progress: UpgradeProgress | undefined = first; progress !== undefined; ) {
    if (progress.Serial !== first.Serial) {
      throw exitError(
        'another command has replaced this upgrade; run "agent upgrade" to see the progress',
        1,
      )
    }
    for (const node of progress.Nodes) {
      const action = formatNode(node)
      if (lines.get(node.ID) !== action) how.write({ id: node.Hostname, action })
      lines.set(node.ID, action)
    }
    if (progress.State !== 'blocked') unblockedAtMs = io.now()
    const isWaiting = progress.State === 'running' || progress.State === 'blocked'
    if (!isWaiting || io.now() - unblockedAtMs > blockedMsMax) return progress
    const last: UpgradeProgress = progress
    progress = await pollPatiently<UpgradeProgress>(context, {
      ...how,
      path: '/skep/upgrade',
      checkFailure: (signal) => refuseLocked(context, last, signal),
      advice:
        'The upgrade continues in the background. Run "agent upgrade" on a manager to see the progress.',
    })
  }
  return undefined
}

/** Throws if the manager is locked. It keeps its unlock key unless its agent ends unexpectedly. */
async function refuseLocked(
  { api }: CommandContext,
  { Nodes, Rollback }: UpgradeProgress,
  signal: AbortSignal,
): Promise<void> {
  const info = record(await api.get('/info', { signal }).catch(() => undefined))
  if (record(info['Swarm'])['LocalNodeState'] !== 'locked') return
  const name = text(info['Name'])
  const noun = Rollback ? 'rollback' : 'upgrade'
  const hadTurn = Nodes.some(
    ({ Hostname, State }) =>
      Hostname === name && ['fetching', 'restarting', 'monitoring'].includes(State),
  )
  const problem = hadTurn
    ? `The ${noun} failed on ${name}, because its agent ended unexpectedly.`
    : `The agent of ${name} ended unexpectedly during the ${noun}.`
  throw exitError(
    `${problem} The manager is now locked. Run "agent unlock" on it, and then "agent upgrade" to see the details and how to continue.`,
    1,
  )
}

function formatNode({ From, To, Message }: NodeProgress): string {
  return `${To === '' ? From : `${From} -> ${To}`}  ${Message}`
}
