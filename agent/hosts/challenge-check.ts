// Before the authority is told to look, the nodes are asked what it will ask. They need no word of the order, but they
// must have heard of the name and of the account, and with their first name they start a thread. An authority looks
// once, and counts each failure against a limit.
//
// This only waits, and never fails: a node that this manager cannot reach may well be reached from outside. Nodes are
// asked at their own addresses, not by the name, which behind NAT leads nowhere from inside.

import { matchesNode, parseConstraints } from '../../core/spec/constraint.ts'
import { hostsOf } from '../../core/store/hosts.ts'
import type { View } from '../../core/store/view.ts'
import { dialTcp } from '../../net/linux/sockets/tcp-socket.ts'
import type { Clock } from '../base/clock.ts'

export interface ChallengeCheck {
  /** Asked again and again: a node that is called down meanwhile is waited for no longer. */
  readonly addresses: () => readonly string[]
  readonly port: number
  readonly name: string
  readonly token: string
  readonly thumbprint: string
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'steadyMs'>
  readonly signal: AbortSignal
}

/** All hear of a name at the same time: in a larger cluster these stand for the rest. */
const nodesMax = 32
/** For a slow node to start its thread; one that never will delays each order by so much. */
const waitMsMax = 10_000
/** A kernel answers at once, however busy its machine is. */
const connectMsMax = 1_000
const pauseMsMin = 25
const pauseMsMax = 500
const answerBytesMax = 4_096

/** Of the nodes that are to answer for the name. */
export function addressesToCheck(view: View, name: string): readonly string[] {
  const routes = hostsOf(view).get(name)?.routes ?? []
  const rules = routes.map(({ route }) => parseConstraints(route.nodes))
  const addresses = view
    .all('node')
    .filter((node) => node.status.state === 'ready')
    .filter((node) => rules.some((constraints) => matchesNode(constraints, node)))
    .flatMap(({ status }) => status.address ?? [])
  return [...new Set(addresses)].slice(0, nodesMax)
}

/** Waits until they give the answer. Returns those that can be reached and still do not. Throws the signal's reason. */
export async function awaitNodes(check: ChallengeCheck): Promise<readonly string[]> {
  const { clock, signal } = check
  const addresses = check.addresses()
  const deadlineMs = clock.steadyMs() + waitMsMax
  const isLate = async (address: string): Promise<boolean> => {
    for (let pauseMs = pauseMsMin; ; pauseMs = Math.min(2 * pauseMs, pauseMsMax)) {
      if ((await ask(address, deadlineMs, check)) !== 'not-yet') return false
      if (!check.addresses().includes(address)) return false
      if (clock.steadyMs() >= deadlineMs) return true
      await clock.sleep(pauseMs, signal)
    }
  }
  const late = await Promise.all(addresses.map(isLate))
  signal.throwIfAborted()
  return addresses.filter((_, at) => late[at])
}

function ask(
  address: string,
  deadlineMs: number,
  { port, name, token, thumbprint, clock, signal }: ChallengeCheck,
): Promise<'answers' | 'not-yet' | 'out-of-reach'> {
  return new Promise((resolve) => {
    const socket = dialTcp({ host: address, port })
    const end = (): void => void socket.destroy()
    let cancel = clock.after(connectMsMax, end)
    let isThere = false
    let answer = ''
    const isRight = (): boolean => answer.includes(`${token}.${thumbprint}`)
    signal.addEventListener('abort', end)
    socket.on('connect', () => {
      isThere = true
      cancel()
      cancel = clock.after(deadlineMs - clock.steadyMs(), end)
      const host = name.includes(':') ? `[${name}]` : name
      const head = [`GET /.well-known/acme-challenge/${token} HTTP/1.1`, `Host: ${host}`]
      socket.write([...head, 'Connection: close', '', ''].join('\r\n'))
    })
    socket.on('data', (bytes: Buffer) => {
      answer += bytes.toString('latin1')
      if (isRight() || answer.length > answerBytesMax) end()
    })
    socket.on('error', (error: NodeJS.ErrnoException) => {
      isThere ||= error.code === 'ECONNREFUSED'
    })
    socket.on('close', () => {
      cancel()
      signal.removeEventListener('abort', end)
      resolve(isRight() ? 'answers' : isThere ? 'not-yet' : 'out-of-reach')
    })
  })
}
