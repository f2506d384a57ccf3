// Connects two ingresses in one process with a tunnel over a real loopback connection.

import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import type { Test } from 'tap'
import type { CodedError } from '../../core/base/error.ts'
import type { Ingress } from '../../net/balance/ingress.ts'
import { IngressTunnel } from '../../net/balance/mesh/tunnel.ts'
import { relayTools } from '../../net/balance/relay-tools.ts'
import { takeDescriptor } from '../../net/linux/sockets/socket.ts'

/**
 * Returns the tunnel's end at `near`, which is the dialer, and its end at `far`. The keys are
 * rotated after a few records.
 */
export async function openTunnels(
  t: Test,
  { near, far }: { readonly near: Ingress; readonly far: Ingress },
  onEnd: (error: CodedError | undefined) => void = () => undefined,
): Promise<readonly [IngressTunnel, IngressTunnel]> {
  const tools = relayTools()
  const [sendKey, receiveKey] = [randomBytes(32), randomBytes(32)]
  const onClosed = (_line: IngressTunnel, error: CodedError | undefined): void => onEnd(error)
  const sockets = await socketPair(t)
  for (const socket of sockets) socket.setNoDelay(true)
  const plan = {
    tools,
    rest: new Uint8Array(0),
    hasAes: true,
    onClosed,
    recordsPerKey: 16,
  } as const
  const tunnels = [
    new IngressTunnel({
      ...plan,
      fd: takeDescriptor(sockets[0]),
      isDialer: true,
      sendKey,
      receiveKey,
      onOpen: (tunnel, id, to) => near.carryStream(tunnel, id, to),
      onOpenFlow: (tunnel, id, to) => near.carryFlow(tunnel, id, to),
    }),
    new IngressTunnel({
      ...plan,
      fd: takeDescriptor(sockets[1]),
      isDialer: false,
      sendKey: receiveKey,
      receiveKey: sendKey,
      onOpen: (tunnel, id, to) => far.carryStream(tunnel, id, to),
      onOpenFlow: (tunnel, id, to) => far.carryFlow(tunnel, id, to),
    }),
  ] as const
  for (const tunnel of tunnels) tunnel.start()
  return tunnels
}

/** Returns both ends of a new TCP connection. */
export async function socketPair(t: Test): Promise<readonly [Socket, Socket]> {
  const accepted = Promise.withResolvers<Socket>()
  const server = createServer({ pauseOnConnect: true }, accepted.resolve).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const dialed = connect({ port: (server.address() as AddressInfo).port, host: '127.0.0.1' })
  dialed.on('error', () => undefined)
  t.teardown(() => dialed.destroy())
  await once(dialed, 'connect')
  const other = await accepted.promise
  server.close()
  return [dialed, other]
}
