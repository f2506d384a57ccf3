// Before a node deletes its copy, it asks the primary whether the data is still there. The managers
// cannot answer that, because their knowledge may be minutes old.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { isPrimaryRecord } from '../../../core/machine/volume/order-steps.ts'
import type { DataFacts } from '../../../core/object/volume/destruction.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { count, optional, struct, text } from '../../../net/wire/check.ts'
import { dataName, readDataIdentity } from '../../../net/wire/data-messages.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import type { CopiesContext } from './copies-context.ts'
import { checkKind } from './round-header.ts'

/** An unreachable primary gets enough time for a restart of its agent. */
const waitMsMax = 30_000
const retryMs = 1_000

interface Question {
  readonly name: string
  /** The ID of the copy's data, or else of its group. A node without a copy knows neither. */
  readonly id: string
}

const readQuestion = struct<Question>('header', { name: dataName, id: text(64) })
const readFacts = struct<Omit<DataFacts, 'isUnknown'>>('facts', {
  identity: optional(readDataIdentity),
  weightBytes: optional(count()),
})

/** Returns undefined if the primary has lost the data, stays unreachable or is a released agent. */
export async function askPrimary(
  { streams, clock }: CopiesContext,
  { primaryId, ...header }: Question & { readonly primaryId: NodeId },
  signal: AbortSignal,
): Promise<DataFacts | undefined> {
  for (const untilMs = clock.steadyMs() + waitMsMax; clock.steadyMs() < untilMs; ) {
    try {
      const stream = await streams.open(primaryId, { kind: checkKind, header, signal })
      stream.end()
      const answer = await untilAborted(stream.read(), signal).finally(() => stream.reset())
      return readFacts(JSON.parse(Buffer.from(answer ?? []).toString()))
    } catch (error) {
      signal.throwIfAborted()
      if (hasCode(error, 'not-found', 'not-supported')) break
      await clock.sleep(retryMs, signal)
    }
  }
  return undefined
}

export async function answerCheck(
  { access, records, queues }: CopiesContext,
  stream: MuxStream,
): Promise<void> {
  const { name, id } = readQuestion(stream.header)
  if (!isPrimaryRecord(records.all.get(name))) {
    throw new CodedError('unavailable', `this node is not the primary of ${name}`)
  }
  const identity = await access.identify(name, stream.signal)
  if (id !== identity.id && id !== records.all.get(name)?.groupId) {
    throw new CodedError('not-found', `this node has other data in ${name}`)
  }
  const weightBytes = await queues.checks.run(
    () => access.weigh(name, stream.signal),
    stream.signal,
  )
  const facts: DataFacts = { weightBytes, identity }
  await stream.write(Buffer.from(JSON.stringify(facts)))
  stream.end()
}
