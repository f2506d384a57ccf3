// Implements `restart`, which asks the agent to restart in its own process and waits until it is
// back. The request goes through the API, because a signal would terminate an older agent.

import { CodedError } from '../../core/base/error.ts'
import type { Clock } from '../base/clock.ts'
import { type ApiClient, isMissingRoute } from '../cli/api.ts'
import type { CommandContext } from '../cli/command.ts'
import { writeLine } from '../cli/messages.ts'

interface RunJson {
  readonly RunID?: string
  readonly Version?: string
  readonly Serving?: boolean
  readonly Connected?: boolean
}

const path = '/skep/restart'
/** This stays below the 90 seconds that systemd allows for a reload. */
const returnMsMax = 70_000
const connectMsMax = 10_000
const requestMsMax = 5_000
const pollMs = 50

/** Throws `unimplemented` if the agent is too old, and `timeout` if it does not return. */
export async function restartAgent(
  { api, io }: CommandContext,
  clock: Pick<Clock, 'steadyMs' | 'sleep'>,
): Promise<undefined> {
  await api.get<RunJson>(path).catch((error: unknown) => {
    if (!isMissingRoute(error)) throw error
    const text = `the agent at ${api.host} is too old to restart itself, and keeps running; run "systemctl restart skep" or "service skep restart" instead`
    throw new CodedError('unimplemented', text, { cause: error })
  })
  const before = await api.post<RunJson>(path)
  const poll = async (
    msMax: number,
    isDone: (run: RunJson) => boolean,
  ): Promise<RunJson | undefined> => {
    for (const endMs = clock.steadyMs() + msMax; clock.steadyMs() < endMs; ) {
      const run = await readRun(api)
      if (run !== undefined && run.RunID !== before.RunID && isDone(run)) return run
      await clock.sleep(pollMs)
    }
    return undefined
  }
  const run = await poll(returnMsMax, ({ Serving }) => Serving !== false)
  if (run === undefined) {
    const text = `the agent did not return within ${returnMsMax / 1_000} seconds, but its containers keep running; see the agent's log, for example with "journalctl -u skep"`
    throw new CodedError('timeout', text)
  }
  const connected = await poll(connectMsMax, ({ Connected }) => Connected !== false)
  const suffix = run.Version === undefined ? '' : ` with version ${run.Version}`
  writeLine(io.stdout, `The agent has restarted${suffix}.`)
  if (connected === undefined) {
    writeLine(
      io.stderr,
      'The node has not reached a leader yet. Check "agent status" before you restart another node.',
    )
  }
  return undefined
}

/** Returns undefined while no agent responds. An older agent has none of the fields. */
async function readRun(api: ApiClient): Promise<RunJson | undefined> {
  try {
    return await api.get<RunJson>(path, { signal: AbortSignal.timeout(requestMsMax) })
  } catch (error) {
    return isMissingRoute(error) ? {} : undefined
  }
}
