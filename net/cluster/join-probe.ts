// Lets a manager check that an address leads to the machine that wants to join. An open port is not
// enough, because machines in different private networks often have the same address. The joining
// machine has no certificate yet, so it confirms its random node ID in plain text.

import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { encodeText } from '../../core/base/text.ts'
import type { Timers } from '../base/clock.ts'
import type { OtherProtocol } from './protocol-detection.ts'
import { type Address, dial, formatAddress } from './tcp.ts'

const confirmation = 'joining\n'
/** Two probes and the join itself must fit into the 15 s for which the joining node waits. */
const answerMsMax = 2_500

function questionFor(nodeId: NodeId): Uint8Array {
  return encodeText(`skep-join ${nodeId}\n`)
}

/** Returns the protocol with which the joining machine answers on its cluster port. */
export function answerJoinProbes(nodeId: NodeId): OtherProtocol {
  const question = questionFor(nodeId)
  return {
    isTheirs: (head) => {
      if (!equal(Uint8Array.from(head), question.subarray(0, head.length))) return false
      return head.length === question.length ? true : undefined
    },
    take: (socket) =>
      void socket.on('error', () => undefined).end(confirmation, () => socket.destroy()),
  }
}

/** Resolves if the joining machine answers at the address. Rejects with `unavailable` or `timeout`. */
export async function probeJoiningNode(
  address: Address,
  options: { readonly nodeId: NodeId; readonly timers: Timers },
): Promise<void> {
  const socket = await dial(address, options)
  const cancel = options.timers.after(answerMsMax, () => socket.destroy())
  let answer = ''
  await new Promise<void>((resolve) => {
    socket.on('error', () => undefined).on('close', () => resolve())
    socket.on('data', (bytes: Buffer) => {
      answer += bytes.toString('latin1')
      if (answer.length >= confirmation.length) socket.destroy()
    })
    socket.write(questionFor(options.nodeId))
  })
  cancel()
  if (answer === confirmation) return
  throw new CodedError('unavailable', `${formatAddress(address)} leads to another machine`)
}
