// Asks Docker where it keeps its volumes, because its configuration may name any directory.

import { join } from 'node:path'
import { CodedError } from '../../core/base/error.ts'
import { parseJson, record, text } from '../../core/base/loose-json.ts'
import { readText } from '../../net/base/streams.ts'
import { exists } from '../base/async-files.ts'
import { isDockerStopped } from '../base/systemd.ts'
import { HttpClient } from '../cli/client/unix-http.ts'

const infoMsMax = 5_000

/** Returns undefined if Docker does not respond, or if this process cannot see Docker's directory. */
export async function findDockerVolumes(socketPath: string): Promise<string | undefined> {
  if (await isDockerStopped(socketPath)) return undefined
  const client = new HttpClient({ type: 'unix', path: socketPath })
  try {
    const signal = AbortSignal.timeout(infoMsMax)
    const { body } = await client.send({ method: 'GET', path: '/info', signal })
    const info = parseJson(await readText(body))
    const root = text(record(info)['DockerRootDir'])
    return (await exists(root)) ? join(root, 'volumes') : undefined
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  } finally {
    client.close()
  }
}
