// The remote end of `--host ssh://...`. ssh runs `agent dial-stdio` on the remote machine, and this
// command connects its standard input and output to the agent's socket.

import { pipeline } from 'node:stream/promises'
import { dial } from '../base/sockets.ts'
import { connectFailure, parseHost } from '../cli/daemon-host.ts'

/**
 * Relays standard input and output to the agent's API until the agent closes the connection or an
 * error occurs. Throws `unavailable` if the agent is unreachable.
 */
export async function dialStdio(host: string): Promise<undefined> {
  const target = parseHost(host)
  if (target.type === 'program') throw new Error(`${host}: dial-stdio can only connect to a socket`)
  const socket = dial(target.type === 'unix' ? { path: target.path } : target)
  const sent = pipeline(process.stdin, socket)
  try {
    await Promise.race([pipeline(socket, process.stdout, { end: false }), sent.then(() => never)])
  } catch (error) {
    throw connectFailure(host, error) ?? error
  }
  process.stdin.destroy()
  return undefined
}

/**
 * The end of standard input must not stop the relay, because the response may still be on its way.
 */
const never = new Promise<never>(() => undefined)
