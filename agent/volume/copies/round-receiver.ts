// Receives one round into this node's copy, and keeps what the round must not overwrite.

import { defined } from '../../../core/base/defined.ts'
import { equal } from '../../../core/base/equal.ts'
import { reasonOf } from '../../../core/base/error.ts'
import { recordAfterRound, recordToSetAside } from '../../../core/machine/volume/order-steps.ts'
import {
  datedSuffix,
  decideDestruction,
  type Overwrite,
} from '../../../core/object/volume/destruction.ts'
import type { CopyOrder } from '../../../core/object/volume/storage-order.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import { asDuplex } from '../../peers/stream-duplex.ts'
import { type Received, receiveRound } from '../sync/rounds.ts'
import type { CopiesContext } from './copies-context.ts'
import type { RoundHeader } from './round-header.ts'

export interface IncomingRound {
  readonly order: CopyOrder
  readonly header: RoundHeader
  readonly mux: MuxStream
  readonly stateDirectory: string
  readonly signal: AbortSignal
}

/** Returns true if the copy now holds the round. The order's next steps set a refusing copy aside. */
export async function receiveIntoCopy(
  context: CopiesContext,
  round: IncomingRound,
): Promise<boolean> {
  const { access, records } = context
  const { order, mux, stateDirectory, signal } = round
  const { identities = [], repositories = [], damagedTargets = [] } = round.header
  const overwrites: Overwrite[] = []
  for (const [at, name] of order.names.entries()) {
    if ((await access.inspect(name, signal)) === 'empty')
      await access.adopt(name, identities[at], signal)
    overwrites.push({
      type: 'overwrite-copy',
      copy: access.factsOf(name),
      primary: defined({ identity: identities[at] }),
      keptBytes: access
        .keptOf(name)
        .flatMap((each) => (each.cause === 'shrunk' ? each.weightBytes : [])),
    })
  }
  const partial = order.names.filter((name) => records.all.get(name)?.state === 'partial')
  // Without a complete volume, the round itself decides, because it may find files that it must keep.
  const unfilled =
    partial.length < order.names.length ? partial.map((name) => order.names.indexOf(name)) : []
  const receive = async (directories: readonly string[]): Promise<Received> => {
    const stream = asDuplex(mux, new Uint8Array(0))
    // The round's protocol passes a failure to the primary, which logs and reports it.
    return await receiveRound({ directories, stateDirectory, overwrites, unfilled, stream, signal })
      .catch(() => ({ isComplete: false }))
      .finally(() => stream.end())
  }
  const { isComplete, causes = [] } = await access.open(order.names, receive, signal)
  // The new volumes come first, so that the others stay usable if the agent ends in between.
  for (const name of new Set([...partial, ...order.names])) {
    const at = order.names.indexOf(name)
    const [cause, identity] = [causes[at], identities[at]]
    if (cause !== undefined) {
      const suffix = await unusedSuffix(context, name, signal)
      await records.save([name], recordToSetAside(order, { suffix, cause }), signal)
    } else if (isComplete) {
      if (identity && !equal(identity, access.identityOf(name)))
        await access.adopt(name, identity, signal)
      await records.save(
        [name],
        recordAfterRound(order, await access.inspect(name, signal)),
        signal,
      )
      await access.inheritBackups(name, repositories[at] ?? [], damagedTargets[at] ?? [])
      await expireKept(context, name, signal)
    }
  }
  return isComplete
}

/** Returns a suffix with the date. A clock that was set back may repeat a date. */
export async function unusedSuffix(
  { access, clock }: Pick<CopiesContext, 'access' | 'clock'>,
  name: string,
  signal: AbortSignal,
): Promise<string> {
  for (let date = new Date(clock.nowMs()); ; date = new Date(date.getTime() + 1_000)) {
    const suffix = datedSuffix(date.getTime())
    if ((await access.inspect(`${name}_${suffix}`, signal)) === 'absent') return suffix
  }
}

async function expireKept(
  { access, log }: CopiesContext,
  from: string,
  signal: AbortSignal,
): Promise<void> {
  for (const { name, cause, ageMs } of access.keptOf(from)) {
    const verdict = decideDestruction({ type: 'expire-set-aside', cause, ageMs })
    if (verdict.type !== 'destroy') continue
    // A container may be using the data, and the status continues to report it.
    await access.remove(name, verdict, signal).then(
      () => log('info', 'volume.expired', { volumes: name }),
      (error: unknown) =>
        log('warn', 'volume.not-expired', { volumes: name, reason: reasonOf(error) }),
    )
  }
}
