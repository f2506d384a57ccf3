// Checks that the nodes respond to an http-01 challenge before the CA is asked to validate the
// challenge. The check is needed because a CA validates only once and counts failures against a
// rate limit. To respond, a node does not need to know the ACME order. It must know the host name
// and the account, and must have started its web proxy.
//
// The check can delay an order but never makes it fail, because a node that this manager cannot
// reach may still be reachable from outside. Nodes are contacted by address, because behind NAT the
// public host name may not be reachable from inside.

import { parseConstraints, satisfiesAll } from '../../core/spec/constraint.ts'
import { isInScope } from '../../core/spec/serving-nodes.ts'
import { hostsOf, scopesOfRoute } from '../../core/store/hosts.ts'
import type { View } from '../../core/store/view.ts'
import { dialTcp } from '../../net/linux/sockets/tcp-socket.ts'
import type { Clock } from '../base/clock.ts'

export interface ChallengeCheck {
  /**
   * Returns the addresses to check. The function is called repeatedly, so that the check stops
   * waiting for a node that goes down.
   */
  readonly addresses: () => readonly string[]
  readonly port: number
  readonly name: string
  readonly token: string
  readonly thumbprint: string
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'steadyMs'>
  readonly signal: AbortSignal
}

/**
 * In a larger cluster, only this many nodes are checked. A sample is enough, because all nodes
 * learn of a host name at the same time.
 */
const nodesMax = 32
/**
 * How long to wait for a slow node to start the thread that serves HTTP. A node that never responds
 * delays each certificate order by this time.
 */
const waitMsMax = 10_000
/**
 * The connect timeout is short because the kernel accepts connections immediately, even on a busy
 * machine.
 */
const connectMsMax = 1_000
const pauseMsMin = 25
const pauseMsMax = 500
const answerBytesMax = 4_096

/** Returns the addresses of the ready nodes that should serve the host name. */
export function addressesToCheck(view: View, name: string): readonly string[] {
  const routes = hostsOf(view).get(name)?.routes ?? []
  const rules = routes.map(({ route }) => parseConstraints(route.nodes))
  const scopes = routes.flatMap((route) => scopesOfRoute(view, route))
  const addresses = view
    .all('node')
    .filter((node) => node.status.state === 'ready')
    .filter((node) => rules.some((constraints) => satisfiesAll(constraints, node)))
    .filter((node) => scopes.some((scope) => isInScope(scope, node)))
    .flatMap(({ status }) => status.address ?? [])
  return [...new Set(addresses)].slice(0, nodesMax)
}

/**
 * Waits until the nodes serve the challenge response. Returns the reachable nodes that still do not
 * serve it. Throws the signal's abort reason.
 */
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
