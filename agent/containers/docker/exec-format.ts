// Recognizes a container that has exited because its image is for another processor. Docker reports
// such a start as successful. The reason is only in the container's log, where runc or tini writes it.

import { CodedError } from '../../../core/base/error.ts'
import { record } from '../../../core/base/loose-json.ts'
import { explainForeignImage } from '../foreign-image.ts'
import { platformOf } from '../images/platform.ts'
import type { DockerClient } from './docker-client.ts'
import type { InspectedContainer } from './docker-inspect.ts'
import { logQuery, parseFrames, parseLines } from './docker-logs.ts'

/** The exit codes of runc, in its different versions, and of tini after execve has failed. */
const exitCodes: readonly number[] = [1, 126, 255]

/** Returns the error for such a container, and undefined for any other container. */
export async function explainExecFormat(
  client: DockerClient,
  { id, imageId, state, exit, isTty }: InspectedContainer,
  signal: AbortSignal,
): Promise<string | undefined> {
  if (state !== 'ended' || exit.error !== undefined) return undefined
  if (!exitCodes.includes(exit.exitCode)) return undefined
  let reason: string | undefined
  try {
    const path = `/images/${imageId}/json`
    const { Os, Architecture, Variant } = record(await client.call({ method: 'GET', path }, signal))
    const platform = { os: Os, architecture: Architecture, variant: Variant }
    reason = explainForeignImage(platformOf({ platform }))
    if (reason === undefined) return undefined
    // An emulated program can fail with the same exit codes.
    const query = logQuery({ stdout: true, stderr: true, follow: false, tail: 1 })
    const { body } = await client.stream(
      { method: 'GET', path: `/containers/${id}/logs`, query },
      signal,
    )
    for await (const entries of isTty ? parseLines(body) : parseFrames(body)) {
      if (entries.some(({ data }) => /exec format error/i.test(Buffer.from(data).toString()))) {
        return `exec format error: ${reason}`
      }
    }
  } catch (error) {
    if (!(error instanceof CodedError) || signal.aborted) throw error
    // Docker responds with this status if the log driver, such as "none", has no log to read.
    if (reason !== undefined && error.detail['status'] === 501)
      return `possibly an exec format error, which the log driver does not show: ${reason}`
  }
  return undefined
}
