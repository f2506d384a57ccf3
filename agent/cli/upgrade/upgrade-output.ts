// Prints the progress of an upgrade, once or until the upgrade ends. The agent that answers is
// upgraded too, so a failed request is repeated.

import { record, text } from '../../../core/base/loose-json.ts'
import {
  isFutile,
  type NodeProgress,
  nodeUpgradeStates,
  type UpgradeProgress,
} from '../../../core/status/upgrade-progress.ts'
import { formatNames } from '../../../core/status/wording.ts'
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
/** An upgrade of more nodes has one line of progress, and at most this many lines for problems. */
const nodeLinesMax = 10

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
  const write = progressWriter(io.stdout, { isQuiet: isQuiet(context) })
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
  throw exitError(failureText(context, last), 1)
}

/** Waits for the nodes that go first (first-nodes.ts). Throws if their upgrade is paused or cancelled. */
export async function followFirstNodes(
  context: CommandContext,
  first: UpgradeProgress,
  heading: string,
): Promise<'ended' | 'interrupted'> {
  const { io, flags } = context
  const write = progressWriter(io.stdout, { isQuiet: isQuiet(context) })
  write({ id: '', message: heading })
  const last = await interruptible(io, (signal) => watch(context, first, { write, signal }))
  if (last === undefined) {
    writeContinuing(write, 'agent upgrade')
    return 'interrupted'
  }
  if (last.State === 'completed' || last.State === 'blocked') return 'ended'
  if (flags.isSet('format')) writeProgress(context, last)
  const rest = 'The other nodes are upgraded only when you run "agent upgrade FILE" again.'
  throw exitError(`${failureText(context, last)}\n${rest}`, 1)
}

function isQuiet({ flags }: CommandContext): boolean {
  return flags.isOn('quiet') || flags.isSet('format')
}

function failureText(context: CommandContext, { Nodes, Message }: UpgradeProgress): string {
  const failed = Nodes.filter(({ State }) => State === 'failed' || State === 'unable')
  return [...(isQuiet(context) ? problemLines(failed) : []), Message].join('\n')
}

/** Returns one line for the nodes that have the same problem, with the failures first. */
function problemLines(nodes: readonly NodeProgress[]): readonly string[] {
  const troubled = ['failed', 'unable', 'postponed', 'newer'].flatMap((state) =>
    nodes.filter(({ State }) => State === state),
  )
  const lines = [...Map.groupBy(troubled, ({ Message }) => Message)].map(
    ([message, alike]) => `${formatNames(alike.map(({ Hostname }) => Hostname))}: ${message}`,
  )
  if (lines.length <= nodeLinesMax) return lines
  return [...lines.slice(0, nodeLinesMax - 1), 'Run "agent upgrade" to see the other nodes.']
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
  const show =
    first.Nodes.length > nodeLinesMax
      ? summaryPrinter(how.write, io.stdout.isTty)
      : nodePrinter(how.write)
  let unblockedAtMs = io.now()
  for (let progress: UpgradeProgress | undefined = first; progress !== undefined; ) {
    if (progress.Serial !== first.Serial) {
      throw exitError(
        'another command has replaced this upgrade; run "agent upgrade" to see the progress',
        1,
      )
    }
    if (progress.State !== 'blocked') unblockedAtMs = io.now()
    // The other trials of a batch outlast its first failure, and may fail too.
    const isWaiting =
      ['running', 'blocked'].includes(progress.State) || progress.Nodes.some(isOnTrial)
    const isLast = !isWaiting || io.now() - unblockedAtMs > blockedMsMax
    show(progress, isLast)
    if (isLast) return progress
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

type Printer = (progress: UpgradeProgress, isLast: boolean) => void

function nodePrinter(write: ProgressWriter): Printer {
  const lines = new Map<string, string>()
  return ({ Nodes }) => {
    for (const node of Nodes) {
      const action = formatNode(node)
      if (lines.get(node.ID) !== action) write({ id: node.Hostname, action })
      lines.set(node.ID, action)
    }
  }
}

/** A terminal shows every change. Other outputs get a line for each tenth of the nodes. */
function summaryPrinter(write: ProgressWriter, isTty: boolean): Printer {
  let shown = ''
  return ({ State, Nodes }, isLast) => {
    const count = (state: string): number => Nodes.filter((node) => node.State === state).length
    const others = nodeUpgradeStates
      .filter((state) => state !== 'done' && count(state) > 0)
      .map((state) => `, ${count(state)} ${state}`)
    const action = `${count('done')} of ${Nodes.length} done${others.join('')}`
    const tenth = Math.floor((10 * count('done')) / Nodes.length)
    const key = isTty || isLast ? action : `${State} ${tenth}`
    if (key !== shown) write({ id: 'nodes', action })
    shown = key
    if (isLast) for (const message of problemLines(Nodes)) write({ id: '', message })
  }
}

function isOnTrial({ State }: NodeProgress): boolean {
  return State === 'restarting' || State === 'monitoring'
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
