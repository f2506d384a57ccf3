// Distinguishes Podman's socket from Docker's. The package podman-docker links /run/docker.sock to Podman,
// which imitates Docker's API, but cannot attach containers to overlay networks.

import { realpath } from 'node:fs/promises'
import { basename } from 'node:path'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { minuteMs } from '../../core/base/time.ts'
import type { Finding } from '../../core/object/node.ts'
import { inBackground } from '../base/async-files.ts'
import type { Clock } from '../base/clock.ts'
import { isListening } from '../base/sockets.ts'
import { isDockerStopped } from '../base/systemd.ts'

/** A socket-activated Docker responds only when it has started, which the agent does not wait for. */
const pingMsMax = 5_000
const checkMs = 10 * minuteMs

/** Reports whether the socket is Podman's, by its name or else by a header of its response. */
export async function isPodman(socketPath: string): Promise<boolean> {
  if (basename(await realpath(socketPath).catch(() => '')) === 'podman.sock') return true
  if ((await isDockerStopped(socketPath)) || !(await isListening(socketPath))) return false
  const { HttpClient } = await import('../cli/client/unix-http.ts')
  const client = new HttpClient({ type: 'unix', path: socketPath })
  try {
    const signal = AbortSignal.timeout(pingMsMax)
    const { headers } = await client.send({ method: 'GET', path: '/_ping', signal })
    return headers['libpod-api-version'] !== undefined
  } catch (error) {
    if (error instanceof CodedError) return false
    throw error
  } finally {
    client.close()
  }
}

/**
 * Watches the engine of a node with the Docker runtime. The result returns the last known findings,
 * and checks again in the background from time to time.
 */
export function watchForPodman(
  socketPath: string,
  { clock, log }: { readonly clock: Pick<Clock, 'steadyMs'>; readonly log: Log },
): () => readonly Finding[] {
  const finding: Finding = {
    level: 'limit',
    text: `the engine at ${socketPath} is Podman and not Docker, so tasks on overlay networks fail`,
    remedy:
      'drain this node, and run its agent with --runtime embedded; volumes and images stay in Podman',
  }
  let findings: readonly Finding[] = []
  let checkedAtMs = -Infinity
  const check = inBackground(async () => {
    if (clock.steadyMs() - checkedAtMs < checkMs) return
    checkedAtMs = clock.steadyMs()
    const isFound = await isPodman(socketPath)
    if (isFound && findings.length === 0) {
      log('warn', 'runtime.podman-used', { engine: socketPath, remedy: finding.remedy })
    }
    findings = isFound ? [finding] : []
  })
  void check()
  return () => {
    void check()
    return findings
  }
}
