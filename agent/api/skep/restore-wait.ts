// Waits until a restore has reached the managers and the copies. core/status/volume/restore-progress.ts
// decides when that is, and when a copy is no longer awaited.

import { CodedError } from '../../../core/base/error.ts'
import { minuteMs } from '../../../core/base/time.ts'
import {
  type CopyVerdict,
  isRestoreKnown,
  judgeCopies,
  type Restore,
} from '../../../core/status/volume/restore-progress.ts'
import { asSentence, formatNames } from '../../../core/status/wording.ts'
import type { View } from '../../../core/store/view.ts'
import { groupOn, isNodeLost, nameOfNode } from '../../../core/store/volume-groups.ts'
import { systemClock as clock } from '../../base/clock.ts'
import type { BackupMessage, SendMessage } from '../../volume/backups/messages.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { untilReported } from './node-report.ts'
import { askProgress } from './volume-moves.ts'

const pollMs = 250
const unknownMsMax = minuteMs

/** Throws `unavailable` if a failover could still undo the restore without the managers noticing. */
export async function awaitCopies(
  call: ClusterRequestContext,
  restore: Restore,
  send: SendMessage,
): Promise<void> {
  const { name, nodeId } = restore
  await untilReported(call, (view) => isRestoreKnown(view, restore))
  const waited = { idleMs: 0, stalledMs: 0 }
  for (let lastBytes = 0; ; ) {
    const startedAtMs = clock.steadyMs()
    const { view, ageMs } = call.api.backend.stale()
    const group = groupOn(view, nodeId, [name])
    const node = nameOfNode(view, nodeId)
    if (group === undefined && isNodeLost(view, nodeId)) throw unconfirmed(`${node} is down`)
    if (group === undefined || group.copies.length === 0) return
    if (ageMs > unknownMsMax) throw unconfirmed('the cluster has no leader')
    const verdicts = judgeCopies(view, restore, waited)
    const awaited = verdicts.flatMap((each) => (each.type === 'awaited' ? each.nodeId : []))
    if (!isRestoreKnown(view, restore)) {
      if (waited.stalledMs > unknownMsMax) throw unconfirmed(`${node} has not reported them`)
    } else if (awaited.length === 0) {
      for (const verdict of verdicts) await send(messageOf(view, verdict))
      return
    }
    const rounds = await Promise.all(awaited.map((id) => askProgress(call, group, id)))
    const round = rounds.find((each) => each !== undefined)
    const { ReadBytes: Current = 0, TotalBytes: Total = 0, SentBytes = 0 } = round ?? {}
    const nodes = formatNames(awaited.map((id) => nameOfNode(view, id)))
    if (nodes !== '') await send({ Status: `Updating the copy on ${nodes}`, Current, Total })
    await clock.sleep(pollMs, call.signal)
    const passedMs = clock.steadyMs() - startedAtMs
    if (round === undefined) waited.idleMs += passedMs
    waited.stalledMs = Current + SentBytes > lastBytes ? 0 : waited.stalledMs + passedMs
    lastBytes = Current + SentBytes
  }
}

function messageOf(view: View, verdict: CopyVerdict): BackupMessage {
  const copy = `The copy on ${nameOfNode(view, verdict.nodeId)}`
  if (verdict.type !== 'behind') return { Message: `${copy} has the restored data.` }
  return {
    Warning: `${copy} does not have the restored data yet, because ${asSentence(verdict.reason)} Skep keeps trying; see "agent status".`,
  }
}

function unconfirmed(reason: string): CodedError {
  const text = `the files were restored, but ${reason}, so the copies may still have the previous files; see "agent status"`
  return new CodedError('unavailable', text)
}
