// Measures a running process: its CPU time from the scheduler's statistics, its memory from /proc,
// and its number of fsyncs. The CPU time and memory of an agent include its traffic processes.

import { readdirSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { trafficCommand } from '../../../agent/traffic/mailbox.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { run } from '../../../scripts/process.ts'

export interface Memory {
  /** The memory that is private to the process: heap, stacks and modified pages. */
  readonly anonymousBytes: number
  /** The proportional set size, in which each shared page is divided among its users. */
  readonly pssBytes: number
  readonly rssBytes: number
}

/** The name of the threads in which V8 compiles and collects garbage. */
export const v8Threads = 'node-V8Worker'

type Pid = number | 'self'

/**
 * Returns the traffic processes of an agent, and none for any other program. They are recognized by
 * the agent's socket, because an adopted process is not a child of the agent.
 */
export function trafficProcessesOf(pid: Pid): readonly number[] {
  const wordsOf = (one: Pid): string[] => readTextIfAny(`/proc/${one}/cmdline`).split('\0')
  const words = wordsOf(pid)
  if (!words.includes('daemon') || !words.includes('--socket')) return []
  const socketPath = words[words.indexOf('--socket') + 1]
  return readdirSync('/proc')
    .map(Number)
    .filter(Number.isInteger)
    .filter((other) =>
      wordsOf(other).some((word, at, all) => word === trafficCommand && all[at + 1] === socketPath),
    )
}

/** Adds the traffic processes of the agents among `pids`. The result names each process once. */
function withTraffic(pids: readonly Pid[]): readonly Pid[] {
  return [...new Set([...pids, ...pids.flatMap(trafficProcessesOf)])]
}

/**
 * Returns the CPU time of a process since its start, in milliseconds. If `name` is given, only
 * threads with that name count.
 */
export function cpuMs(pid: Pid, name?: string): number {
  return withTraffic([pid]).reduce<number>((sum, each) => sum + ownCpuMs(each, name), 0)
}

function ownCpuMs(pid: Pid, name?: string): number {
  const directory = `/proc/${pid}/task`
  const isCounted = (thread: string): boolean =>
    name === undefined || readFileSync(`${directory}/${thread}/comm`, 'utf8').trim() === name
  const nanoseconds = readdirSync(directory)
    .filter(isCounted)
    .map((thread) => Number(readFileSync(`${directory}/${thread}/schedstat`, 'utf8').split(' ')[0]))
  return nanoseconds.reduce((sum, each) => sum + each, 0) / 1e6
}

/** Returns the total CPU time that the processes used while `act` ran, in milliseconds. */
export async function cpuMsDuring(
  pids: readonly number[],
  act: () => Promise<unknown>,
): Promise<number> {
  const total = (): number => withTraffic(pids).reduce<number>((sum, pid) => sum + ownCpuMs(pid), 0)
  const before = total()
  await act()
  return total() - before
}

/** Returns the total memory of the processes. */
export function memoryOf(...pids: readonly number[]): Memory {
  const texts = withTraffic(pids).map((pid) => readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8'))
  const bytes = (field: string): number =>
    texts.reduce((sum, text) => {
      const found = new RegExp(`^${field}:\\s+(\\d+) kB$`, 'm').exec(text)
      if (found === null) throw new Error(`smaps_rollup has no ${field}`)
      return sum + Number(found[1]) * 1024
    }, 0)
  return { anonymousBytes: bytes('Anonymous'), pssBytes: bytes('Pss'), rssBytes: bytes('Rss') }
}

/**
 * Returns the number of fsync and fdatasync calls of the process while `act` ran. Requires strace.
 */
export async function fsyncsDuring(pid: number, act: () => Promise<unknown>): Promise<number> {
  const tracing = run(
    'timeout',
    ['--signal=INT', '120', 'strace', '-f', '-q', '-e', 'trace=fsync,fdatasync', '-p', `${pid}`],
    { timeoutMs: 130_000 },
  )
  try {
    await untilTraced(pid)
    await act()
  } finally {
    const tracer = tracerOf(pid)
    if (tracer !== 0) process.kill(tracer, 'SIGINT')
  }
  const { stderr } = await tracing
  // strace prints an interrupted call twice, and the pattern does not match the second ("resumed")
  // line.
  return stderr.split('\n').filter((line) => /\bf(data)?sync\(/.test(line)).length
}

async function untilTraced(pid: number): Promise<void> {
  const deadline = performance.now() + 10_000
  const threads = (): string[] => readdirSync(`/proc/${pid}/task`)
  while (!threads().every((thread) => tracerOf(Number(thread)) !== 0)) {
    if (performance.now() > deadline) throw new Error(`strace did not attach to ${pid}`)
    await sleep(20)
  }
}

function tracerOf(thread: number): number {
  const status = readFileSync(`/proc/${thread}/status`, 'utf8')
  return Number(/^TracerPid:\s+(\d+)$/m.exec(status)?.[1] ?? 0)
}
