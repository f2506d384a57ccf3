// The remote end of `--host ssh://...`. ssh runs `agent dial-stdio` on the remote machine, and this
// command connects its standard input and output to the agent's socket, or to a manager if AGENT_KEY
// is set.

import { pipeline } from 'node:stream/promises'
import type { ApiClient } from '../cli/api.ts'
import { openTarget } from '../cli/client/unix-http.ts'
import { connectFailure } from '../cli/daemon-host.ts'

/**
 * Relays standard input and output to the agent's API until the agent closes the connection or an
 * error occurs. Throws `unavailable` if the agent is unreachable.
 */
export async function dialStdio({ host, target }: ApiClient): Promise<undefined> {
  if (target.type === 'program') throw new Error(`${host}: dial-stdio can only connect to a socket`)
  const socket = await openTarget(target).catch((error: unknown) => {
    throw connectFailure(host, error) ?? error
  })
  const sent = pipeline(process.stdin, socket)
  try {
    await Promise.race([pipeline(socket, process.stdout, { end: false }), sent.then(() => never)])
  } catch (error) {
    throw connectFailure(host, error) ?? error
  } finally {
    process.stdin.destroy()
    socket.destroy()
  }
  return undefined
}

/**
 * The end of standard input must not stop the relay, because the response may still be on its way.
 */
const never = new Promise<never>(() => undefined)
