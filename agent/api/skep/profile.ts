// Serves GET /skep/profile?seconds=10, which returns memory statistics and a CPU profile of the
// agent's main thread in the .cpuprofile format of browser developer tools. The result contains
// function names and counts, but no user data.

import { getHeapStatistics } from 'node:v8'
import { CodedError } from '../../../core/base/error.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { sendJson } from '../http/request-context.ts'

const secondsDefault = 10
const secondsMax = 60
let isRunning = false

/**
 * Throws `bad-request` for an invalid duration, and `conflict` if a profile is in progress, because the
 * process has only one profiler.
 */
export async function profileAgent(call: ClusterRequestContext): Promise<void> {
  const text = call.query.get('seconds') ?? String(secondsDefault)
  const seconds = /^\d{1,3}$/.test(text) ? Number(text) : 0
  if (seconds < 1 || seconds > secondsMax) {
    throw new CodedError(
      'bad-request',
      `seconds=${text}: the value must be between 1 and ${secondsMax}`,
    )
  }
  if (isRunning) throw new CodedError('conflict', 'a profile is already being recorded')
  isRunning = true
  try {
    const profile = await profileFor(seconds, call.signal)
    const memory = { ...process.memoryUsage(), heap: getHeapStatistics() }
    sendJson(call, 200, { profile, memory, usage: process.resourceUsage() })
  } finally {
    isRunning = false
  }
}

async function profileFor(seconds: number, signal: AbortSignal): Promise<unknown> {
  // The inspector is loaded on demand, so that it costs nothing unless a profile is requested.
  const { Session } = await import('node:inspector/promises')
  const session = new Session()
  session.connect()
  try {
    await session.post('Profiler.enable')
    await session.post('Profiler.start')
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, seconds * 1000)
      signal.addEventListener('abort', () => resolve(clearTimeout(timer)), { once: true })
    })
    return (await session.post('Profiler.stop')).profile
  } finally {
    session.disconnect()
  }
}
