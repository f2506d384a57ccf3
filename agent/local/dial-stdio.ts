// The far side of `--host ssh://...`: ssh runs `agent dial-stdio` there, and whatever comes on standard
// input goes to the agent's socket, and back.

import { pipeline } from 'node:stream/promises'
import { dial } from '../base/sockets.ts'
import { connectFailure, parseHost } from '../cli/daemon-host.ts'

/** Joins this process's input and output with the agent's API until either side ends. Throws unavailable. */
export async function dialStdio(host: string): Promise<undefined> {
  const target = parseHost(host)
  if (target.type === 'program') throw new Error(`${host}: only a socket can be dialled from here`)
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

/** An ended request is still to be answered. */
const never = new Promise<never>(() => undefined)
