// Measures the cost of a container in the built-in runtime. One baseline is Docker, used through
// the same interface with the same tasks and files. The other is runc, which handles neither
// networks nor images.
//
// The runtimes are measured one after the other in the same run, so that other load affects all of
// them. Containers have a network, no resource limits, and the default seccomp filter.

import { spawnSync } from 'node:child_process'
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { systemClock } from '../../agent/base/clock.ts'
import { createDockerExecutor } from '../../agent/containers/docker/docker-executor.ts'
import type { Executor } from '../../agent/containers/executor.ts'
import { readStatusNow } from '../../agent/containers/runtime/launcher/launch-status.ts'
import { nsPerSecond } from '../../core/base/time.ts'
import type { Task } from '../../core/object/task.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import { testNode } from '../agent/containers/task.ts'
import { type Engine, startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import {
  enterNewNetworkNamespace,
  openTestRuntime,
  script,
  soon,
  type TestRuntime,
} from '../support/runtime.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'

const singles = 7
const crowd = 20
const atOnce = 8
// A shell handles a signal immediately during `wait`, but not while a foreground program is
// running.
const command = "trap 'exit 0' TERM; sleep 1000 & wait"

async function time(act: () => Promise<unknown>): Promise<number> {
  const startedAtMs = performance.now()
  await act()
  return performance.now() - startedAtMs
}

async function begin(executor: Executor, task: Task): Promise<void> {
  await executor.prepare(task, soon(120))
  await executor.start(task, soon(120))
}

async function clear(executor: Executor, tasks: readonly Task[]): Promise<void> {
  await Promise.all(tasks.map((task) => executor.remove(task.id, soon(120))))
}

interface Times {
  readonly one: number
  readonly stop: number
  readonly sequential: number
  readonly parallel: number
  readonly keptKb: number
}

/** Returns the mean private memory of the processes, in kB. */
function privateKb(pids: readonly number[]): number {
  const each = pids.map((pid) => {
    const rollup = readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8')
    const kb = (field: string): number => Number(new RegExp(`${field}: +(\\d+)`).exec(rollup)?.[1])
    return kb('Private_Clean') + kb('Private_Dirty')
  })
  return each.reduce((sum, kb) => sum + kb, 0) / Math.max(1, each.length)
}

/** Measures one executor. `keepers` returns the processes that supervise the running containers. */
async function measure(executor: Executor, keepers: () => readonly number[]): Promise<Times> {
  const ones: number[] = []
  const stops: number[] = []
  for (let round = 0; round < singles; round++) {
    const task = script(command)
    ones.push(await time(() => begin(executor, task)))
    // Give the shell time to set its trap.
    await systemClock.sleep(50)
    stops.push(await time(() => executor.stop(task, 10 * nsPerSecond, soon())))
    await clear(executor, [task])
  }
  const inOrder = Array.from({ length: crowd }, () => script(command))
  const sequential = await time(async () => {
    for (const task of inOrder) await begin(executor, task)
  })
  const keptKb = privateKb(keepers())
  await clear(executor, inOrder)
  const together = Array.from({ length: crowd }, () => script(command))
  const slots = createSemaphore(atOnce)
  const parallel = await time(() =>
    Promise.all(together.map((task) => slots.run(() => begin(executor, task), soon(120)))),
  )
  await clear(executor, together)
  return { one: median(ones), stop: median(stops), sequential, parallel, keptKb }
}

interface RuncTimes {
  readonly run: number
  readonly exec: number
  readonly stop: number
}

/** Measures how long each runc command takes, with only the image's files. */
async function measureRunc(rootfs: string): Promise<RuncTimes> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-runc-'))
  const runc = (...args: readonly string[]): void => {
    // A running container would hold a pipe open, and spawnSync would wait for the container to
    // exit.
    const options = { cwd: directory, stdio: 'ignore' } as const
    const { status } = spawnSync('runc', ['--root', join(directory, 'state'), ...args], options)
    if (status !== 0) throw new Error(`runc ${args.join(' ')} exited with ${status}`)
  }
  try {
    cpSync(rootfs, join(directory, 'rootfs'), { recursive: true, verbatimSymlinks: true })
    for (const name of ['proc', 'dev', 'sys']) mkdirSync(join(directory, 'rootfs', name))
    runc('spec')
    const path = join(directory, 'config.json')
    const config = JSON.parse(readFileSync(path, 'utf8'))
    config.process.terminal = false
    config.process.args = ['sh', '-c', command]
    writeFileSync(path, JSON.stringify(config))
    const times = { run: [] as number[], exec: [] as number[], stop: [] as number[] }
    for (let round = 0; round < singles; round++) {
      const id = `skep-${process.pid}-${round}`
      const pidFile = join(directory, 'pid')
      times.run.push(await time(async () => runc('run', '--detach', '--pid-file', pidFile, id)))
      times.exec.push(await time(async () => runc('exec', id, 'true')))
      const pid = readFileSync(pidFile, 'utf8')
      times.stop.push(
        await time(async () => {
          runc('kill', id, 'TERM')
          while (isAlive(pid)) await systemClock.sleep(1)
        }),
      )
      runc('delete', '--force', id)
    }
    return { run: median(times.run), exec: median(times.exec), stop: median(times.stop) }
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

function isAlive(pid: string): boolean {
  try {
    return !/\) [ZX]/.test(readFileSync(`/proc/${pid}/stat`, 'utf8'))
  } catch {
    return false
  }
}

/** Returns the median time of an exec in a container. */
async function inside(host: TestRuntime): Promise<number> {
  const task = script(command)
  await begin(host.executor, task)
  const { id } = host.runtime.containers.list()[0]?.config ?? { id: '' }
  const times: number[] = []
  for (let round = 0; round < singles; round++) {
    times.push(
      await time(async () => (await host.runtime.containers.exec(id, { args: ['true'] })).ended),
    )
  }
  await clear(host.executor, [task])
  return median(times)
}

function launchersOf({ runtime }: TestRuntime): readonly number[] {
  const { containers } = runtime
  return containers
    .list()
    .map(({ config }) => Number(readStatusNow(containers.directoryOf(config.id))?.launcher))
}

/** Returns the pids of an engine's shims, identified by the engine's containerd namespace. */
function shimsOf(namespace: string): readonly number[] {
  return readdirSync('/proc')
    .map(Number)
    .filter((pid) => {
      const path = `/proc/${pid}/cmdline`
      const words = pid > 0 && existsSync(path) ? readFileSync(path, 'utf8').split('\0') : []
      return words[0]?.includes('containerd-shim') === true && words.includes(namespace)
    })
}

/**
 * Returns the median time of an exec through Docker's API. The docker CLI would add its own
 * start-up time.
 */
async function dockerExec(engine: Engine, executor: Executor): Promise<number> {
  const task = script(command)
  await begin(executor, task)
  const [container] = await executor.list(soon())
  const path = `/containers/${container?.containerId ?? ''}/exec`
  const wish = { AttachStdout: true, Cmd: ['true'] }
  const times: number[] = []
  for (let round = 0; round < singles; round++) {
    times.push(
      await time(async () => {
        const { Id } = (await engine.json({ method: 'POST', path, body: wish })) as { Id: string }
        const body = { Detach: false, Tty: false }
        await engine.request({ method: 'POST', path: `/exec/${Id}/start`, body })
      }),
    )
  }
  await clear(executor, [task])
  return median(times)
}

const lab = await openLab({ hosts: 1 })
let host: TestRuntime | undefined
try {
  const engine = await startEngine(lab.host(0))
  await importImage(engine, shellImage())
  enterNewNetworkNamespace()
  host = openTestRuntime()
  const log = (): void => undefined
  const { socket } = engine
  const docker = createDockerExecutor({ socket, nodeId: testNode, log, clock: systemClock })
  const own = host
  const ours = await measure(host.executor, () => launchersOf(own))
  const theirs = await measure(docker, () => shimsOf(lab.host(0).namespace))
  const runc = await measureRunc(join(host.directory, 'layers/1/files'))
  const execMs = await inside(host)
  const dockerExecMs = await dockerExec(engine, docker)
  const row = (
    what: string,
    key: Exclude<keyof Times, 'keptKb'>,
    budget?: Measurement['budget'],
  ): Measurement => ({
    what,
    value: ours[key],
    unit: 'ms',
    beside: { name: 'docker', value: theirs[key] },
    ...(budget === undefined ? {} : { budget }),
  })
  const budget = { of: 'ratio', max: 0.12 } as const
  printMeasurements('containers with a network', [
    row('create and start one', 'one'),
    {
      what: 'the same',
      value: ours.one,
      unit: 'ms',
      beside: { name: 'runc run', value: runc.run },
    },
    row(`${crowd}, one after the other`, 'sequential', budget),
    row(`${crowd}, ${atOnce} at once`, 'parallel', budget),
    row('stop', 'stop'),
    {
      what: 'the same',
      value: ours.stop,
      unit: 'ms',
      beside: { name: 'runc kill', value: runc.stop },
    },
    {
      what: 'exec in a running container',
      value: execMs,
      unit: 'ms',
      beside: { name: 'docker', value: dockerExecMs },
    },
    {
      what: 'the same',
      value: execMs,
      unit: 'ms',
      beside: { name: 'runc exec', value: runc.exec },
    },
    {
      what: 'supervisor memory for each, kB',
      value: ours.keptKb,
      unit: '',
      beside: { name: 'shim', value: theirs.keptKb },
    },
  ])
  await docker.close()
} finally {
  await host?.close()
  lab.close()
}
