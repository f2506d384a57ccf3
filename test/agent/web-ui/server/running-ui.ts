// Runs `agent ui` inside the test process, with a manual clock, against the real API of an
// in-memory cluster.

import { once } from 'node:events'
import type { Writable } from 'node:stream'
import { gzipSync } from 'node:zlib'
import type { Test } from 'tap'
import { type Clock, systemClock } from '../../../../agent/base/clock.ts'
import { runCli } from '../../../../agent/cli/cli.ts'
import type { CliCommand } from '../../../../agent/cli/command.ts'
import { localCommands } from '../../../../agent/local/local-commands.ts'
import { runUi } from '../../../../agent/web-ui/server/ui.ts'
import { limits } from '../../../../core/base/limits.ts'
import { linksIn } from '../../../support/ui.ts'
import { waitFor } from '../../../support/wait.ts'
import { serviceBody, startCluster, type TestApi } from '../../api/api.ts'
import { memoryIo } from '../../cli/support/memory-io.ts'

export interface RunningUi {
  readonly api: TestApi
  readonly link: string
  readonly written: { readonly out: string; readonly err: string }
  readonly pressEnter: () => string
  /** Advances the clock that controls link expiry and the idle timeout. */
  readonly pass: (ms: number) => void
  /** Reports whether the idle timeout was started at the current time of the manual clock. */
  readonly isWaiting: () => boolean
  readonly exitCode: Promise<number>
  readonly stop: () => Promise<number>
}

export const script = 'export {}\n'

/**
 * Starts `agent ui` for a cluster that has a service `web` with two tasks. Both are stopped in the
 * test's teardown.
 */
export async function runningUi(
  t: Test,
  options: { readonly flags?: readonly string[]; readonly env?: Record<string, string> } = {},
): Promise<RunningUi> {
  const api = await startCluster()
  const spec = {
    ...serviceBody('web', 2),
    UpdateConfig: { Monitor: 1_000_000 },
    RollbackConfig: { Parallelism: 1, Monitor: 1_000_000 },
  }
  spec.TaskTemplate.ContainerSpec.Env = ['PASSWORD=hunter2']
  await api.ask('POST', '/services/create', spec)
  // Resource usage is faked, because the in-memory cluster runs no real processes.
  api.backend.usage = async () => ({
    follow: async function* (signal: AbortSignal) {
      yield { AtMs: 0, EveryMs: 2_000, Nodes: [], Services: [], Tasks: [], Missed: [] }
      await once(signal, 'abort')
    },
  })
  const { clock, pass, isWaiting } = handClock()
  const written = { out: '', err: '' }
  const memory = memoryIo(written, { env: options.env ?? {} })
  let typed: Writable | undefined
  let signal = (_: string): void => undefined
  const io: typeof memory = {
    ...memory,
    now: systemClock.nowMs,
    sleep: (ms, until) => systemClock.sleep(ms, until).catch(() => undefined),
    stdin: {
      ...memory.stdin,
      pipe: (target) => {
        typed = target
        return () => undefined
      },
    },
    onSignal: (handler) => {
      signal = handler
      return () => undefined
    },
  }
  const files = new Map([
    ['/', { type: 'text/html', bytes: Buffer.from('<!doctype html>'), isGzipped: false }],
    ['/page.js', { type: 'text/javascript', bytes: gzipSync(script), isGzipped: true }],
  ])
  const row = localCommands.find(({ name }) => name === 'ui') as CliCommand
  const exitCode = runCli(
    ['-H', `unix://${api.socket}`, 'ui', '--port', '0', ...(options.flags ?? [])],
    io,
    async () => [{ ...row, run: (call) => runUi(call, { files, clock }) }],
  )
  const stop = (): Promise<number> => {
    signal('SIGINT')
    return exitCode
  }
  t.teardown(async () => {
    await stop()
    await api.close()
  })
  const describe = (): string => written.err
  const link = await waitFor(
    { what: 'link', timeoutMs: 60_000, describe },
    () => linksIn(written.out)[0],
  )
  const pressEnter = (): string => {
    typed?.write('\n')
    return linksIn(written.out).at(-1) ?? ''
  }
  return { api, link, written, pressEnter, pass, isWaiting, exitCode, stop }
}

function handClock(): Pick<RunningUi, 'pass' | 'isWaiting'> & { readonly clock: Clock } {
  let nowMs = 0
  const timers = new Map<() => void, number>()
  return {
    clock: {
      ...systemClock,
      bootMs: () => nowMs,
      after: (ms, callback) => {
        timers.set(callback, nowMs + ms)
        return () => void timers.delete(callback)
      },
    },
    pass: (ms) => {
      nowMs += ms
      for (const [callback, atMs] of timers)
        if (atMs <= nowMs && timers.delete(callback)) callback()
    },
    isWaiting: () => [...timers.values()].includes(nowMs + limits.uiUnseenMs),
  }
}
