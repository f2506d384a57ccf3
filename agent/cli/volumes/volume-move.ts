// Implements `volume mv`. The managers carry out the move, so the command only requests it and shows
// its progress. The command keeps waiting while the agent restarts or a leader is elected.

import { shellWord } from '../../../core/base/shell-word.ts'
import { minuteMs } from '../../../core/base/time.ts'
import type { MoveJson } from '../../../core/status/volume/volume-json.ts'
import { formatBytes } from '../../../core/status/wording.ts'
import { type CommandContext, exitError } from '../command.ts'
import { interruptible, pollPatiently } from '../interruptible.ts'
import { type WarningsJson, writeLine, writeWarning, writeWarnings } from '../messages.ts'
import { nodeReference } from '../nodes/node-reference.ts'
import { type ProgressWriter, progressWriter, writeContinuing } from '../output/progress-lines.ts'
import { nodeQuery } from './volumes.ts'

/** How long the command waits for the tasks to start after the volume has moved. */
const startMsMax = minuteMs
/** The rate is averaged over this interval. Output that is not a terminal gets one line in it. */
const sampleMs = 5_000

export async function moveVolume(context: CommandContext): Promise<number> {
  const { api, args, flags, io } = context
  const [name = '', node] = args
  const path = `/skep/volumes/${encodeURIComponent(name)}/move`
  if (flags.isOn('cancel')) {
    if (node !== undefined || flags.isOn('force') || flags.isSet('from')) {
      throw exitError('--cancel takes only the name of the volume', 1)
    }
    writeWarnings(io, await api.delete<WarningsJson | undefined>(path))
    writeLine(io.stdout, name)
    return 0
  }
  if (!node) throw exitError('the destination is missing: run "agent volume mv VOLUME NODE"', 1)
  const body = {
    Node: await nodeReference(api, node),
    From: (await nodeQuery(context, 'from'))['node'],
    Force: flags.isOn('force'),
  }
  const first = await api.post<MoveJson & WarningsJson>(path, { body })
  for (const warning of first.Warnings ?? []) writeWarning(io, warning)
  if (flags.isOn('detach')) {
    writeLine(io.stdout, name)
    return 0
  }
  const write = progressWriter(io.stdout, { isQuiet: false })
  const last = await interruptible(io, (signal) =>
    follow(context, first, { path: `${path}?to=${first.To.ID}`, write, signal }),
  )
  if (last === undefined) {
    writeContinuing(write, `agent volume mv ${shellWord(name)} ${shellWord(node)}`)
    return 130
  }
  if (last.State === 'failed') throw exitError(last.Message, 1)
  if (last.State === 'done') write({ id: '', message: last.Message })
  else writeWarning(io, `${last.Message} Run "agent status" to see why.`)
  return 0
}

/** Shows the progress until the move has ended. Returns undefined after Ctrl-C. */
async function follow(
  context: CommandContext,
  first: MoveJson,
  how: { readonly path: string; readonly write: ProgressWriter; readonly signal: AbortSignal },
): Promise<MoveJson | undefined> {
  const { io, args } = context
  const [id = ''] = args
  const describe = progressDescriber(io.stdout.isTty)
  let movingAtMs = io.now()
  for (let move: MoveJson | undefined = first; move !== undefined; ) {
    if (move.State === 'done' || move.State === 'failed') return move
    if (move.State !== 'starting') movingAtMs = io.now()
    else if (io.now() - movingAtMs > startMsMax) return move
    const action = describe(move, io.now())
    if (action !== undefined) how.write({ id, action })
    move = await pollPatiently<MoveJson>(context, {
      ...how,
      advice: 'The move continues in the background. Repeat the command to see its progress.',
    })
  }
  return undefined
}

/** Returns a function that formats a progress line, or returns undefined if none is due. */
function progressDescriber(isTty: boolean): (move: MoveJson, nowMs: number) => string | undefined {
  let sample: { readonly atMs: number; readonly sentBytes: number } | undefined
  let rate = ''
  let lastPhase = ''
  return ({ Phase, Progress }, nowMs) => {
    const isNewPhase = Phase !== lastPhase
    lastPhase = Phase
    if (Progress === undefined || Progress.TotalBytes === 0) return isNewPhase ? Phase : undefined
    const { ReadBytes, TotalBytes, SentBytes } = Progress
    // Each round counts from zero.
    if (sample === undefined || SentBytes < sample.sentBytes) {
      sample = { atMs: nowMs, sentBytes: SentBytes }
    }
    const elapsedMs = nowMs - sample.atMs
    if (elapsedMs >= 1_000) {
      rate = `, ${formatBytes(((SentBytes - sample.sentBytes) * 1_000) / elapsedMs)}/s`
    }
    if (elapsedMs >= sampleMs) sample = { atMs: nowMs, sentBytes: SentBytes }
    else if (!isTty && !isNewPhase) return undefined
    return `${Phase} (${formatBytes(ReadBytes)} of ${formatBytes(TotalBytes)} read, ${formatBytes(SentBytes)} sent${rate})`
  }
}
