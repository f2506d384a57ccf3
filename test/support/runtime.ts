// Opens the built-in runtime without an agent, in the test's own directory and network namespace.
// Its only image is a directory that contains busybox.

import { execFileSync } from 'node:child_process'
import {
  chownSync,
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { systemClock } from '../../agent/base/clock.ts'
import type { Executor, LogOptions } from '../../agent/containers/executor.ts'
import type { Cgroups } from '../../agent/containers/runtime/cgroup.ts'
import { createEmbeddedExecutor } from '../../agent/containers/runtime/embedded-executor.ts'
import type { ExecRequest } from '../../agent/containers/runtime/exec.ts'
import type { ImageDefaults } from '../../agent/containers/runtime/resolve-config.ts'
import {
  openRuntime,
  type Runtime,
  type RuntimeImages,
} from '../../agent/containers/runtime/runtime.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Task } from '../../core/object/task.ts'
import { Netlink } from '../../net/linux/netlink/netlink.ts'
import { checked, libc } from '../../net/native/ffi.ts'
import { makeTask, testNode } from '../agent/containers/task.ts'

const CLONE_NEWNET = 0x4000_0000

export const shell = 'skep/shell:1'

/** Moves this process into a new network namespace. */
export function enterNewNetworkNamespace(): void {
  checked('new network namespace', libc().unshare(CLONE_NEWNET))
  const netlink = new Netlink()
  netlink.setLink({ index: 1, isUp: true })
  netlink.close()
}

export interface TestRuntime {
  readonly directory: string
  readonly runtime: Runtime
  readonly executor: Executor
  readonly logged: readonly string[]
  /**
   * Simulates a restart of the agent. The containers keep running, and a new runtime takes over the
   * directory.
   */
  readonly reopen: () => TestRuntime
  /** Removes all containers and the directory. */
  readonly close: () => Promise<void>
}

/** Opens a runtime in a new directory. */
export function openTestRuntime(
  defaults: Partial<ImageDefaults> = {},
  options: TestOptions = {},
): TestRuntime {
  const directory = mkdtempSync(join(options.parent ?? tmpdir(), 'skep-runtime-'))
  makeLayer(join(directory, 'layers/1/files'))
  options.spoil?.(join(directory, 'layers/1/files'))
  return openIn(directory, defaults, options)
}

export interface TestOptions {
  /** The directory in which the runtime's directory is created. */
  readonly parent?: string
  readonly cgroups?: Cgroups
  /** Changes the files of the image. */
  readonly spoil?: (layer: string) => void
}

function openIn(
  directory: string,
  defaults: Partial<ImageDefaults>,
  options: TestOptions,
): TestRuntime {
  const logged: string[] = []
  const log = (level: string, event: string, fields?: object): void => {
    logged.push(`${level} ${event} ${JSON.stringify(fields ?? {})}`)
  }
  const images = directoryImages(directory, defaults)
  const runtime = openRuntime({
    directory: join(directory, 'runtime'),
    images,
    clock: systemClock,
    log,
    ...(options.cgroups === undefined ? {} : { cgroups: options.cgroups }),
  })
  const executor = createEmbeddedExecutor({ runtime, nodeId: testNode, clock: systemClock, log })
  let isClosed = false
  return {
    directory,
    runtime,
    executor,
    logged,
    reopen: () => {
      runtime.close()
      return openIn(directory, defaults, options)
    },
    close: async () => {
      if (isClosed) return
      isClosed = true
      for (const { config } of runtime.containers.list()) {
        await runtime.containers.remove(config.id, AbortSignal.timeout(20_000))
      }
      runtime.close()
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

function directoryImages(directory: string, defaults: Partial<ImageDefaults>): RuntimeImages {
  const layersDirectory = join(directory, 'layers')
  const id = `sha256:${'1'.repeat(64)}`
  const config: ImageDefaults = {
    entrypoint: [],
    cmd: ['sh'],
    env: [],
    user: '',
    workingDir: '',
    volumes: [],
    labels: {},
    stopSignal: '',
    ...defaults,
  }
  const image = { id, config, layers: [join(layersDirectory, '1/files')] }
  return {
    layersDirectory,
    find: (reference) => (reference === id || reference === shell ? image : undefined),
    ensure: async (task) => {
      const { image: name } = task.spec.container
      if (name === shell) return image
      throw new CodedError('not-found', `No such image: ${name}`)
    },
    hold: () => undefined,
    release: () => undefined,
    spare: () => undefined,
    settleHolders: () => undefined,
  }
}

function makeLayer(layer: string): void {
  for (const name of ['bin', 'etc', 'tmp', 'data'])
    mkdirSync(join(layer, name), { recursive: true })
  copyFileSync('/bin/busybox', join(layer, 'bin/busybox'))
  const names = execFileSync('/bin/busybox', ['--list'], { encoding: 'utf8' }).trim().split('\n')
  for (const name of names) if (name !== 'busybox') symlinkSync('busybox', join(layer, 'bin', name))
  const passwd = 'root:x:0:0:root:/root:/bin/sh\nbee:x:1000:1000:bee:/home/bee:/bin/sh\n'
  writeFileSync(join(layer, 'etc/passwd'), passwd)
  writeFileSync(join(layer, 'etc/group'), 'root:x:0:\nbee:x:1000:\nhive:x:1001:bee\n')
  writeFileSync(join(layer, 'data/seed'), 'honey\n')
  chownSync(join(layer, 'data/seed'), 1000, 1000)
}

export function soon(seconds = 30): AbortSignal {
  return AbortSignal.timeout(seconds * 1000)
}

/** Returns a task that runs a shell script. */
export function script(
  text: string,
  container: Partial<Task['spec']['container']> = {},
  given: Parameters<typeof makeTask>[1] = {},
): Task {
  return makeTask({ image: shell, args: ['sh', '-c', text], ...container }, given)
}

/** Returns everything that the task has written to stdout and stderr. */
export async function outputOf(
  executor: Executor,
  task: Task,
  options: Partial<LogOptions> = {},
): Promise<string> {
  let text = ''
  const all = { stdout: true, stderr: true, follow: false, ...options }
  for await (const entries of executor.logs(task.id, all, soon())) {
    for (const { data } of entries) text += Buffer.from(data).toString()
  }
  return text
}

/** Runs the task to completion, and returns its exit status and output. */
export async function runToEnd(
  executor: Executor,
  task: Task,
): Promise<{ readonly exitCode: number; readonly isOomKilled: boolean; readonly output: string }> {
  await executor.prepare(task, soon())
  await executor.start(task, soon())
  const { exitCode, isOomKilled } = await executor.wait(task.id, soon(60))
  const output = await outputOf(executor, task)
  await executor.remove(task.id, soon())
  return { exitCode, isOomKilled, output }
}

/** Runs an additional program in a container to completion, and returns its output. */
export async function execToEnd(
  { containers }: Pick<Runtime, 'containers'>,
  id: string,
  wish: ExecRequest,
): Promise<string> {
  const run = await containers.exec(id, wish)
  let text = ''
  run.output.on('data', (bytes: Buffer) => {
    text += bytes.toString()
  })
  const isClosed = new Promise((resolve) => run.output.once('close', resolve))
  // A terminal reports the end of its output as an error.
  run.output.on('error', () => undefined)
  await run.ended
  await isClosed
  return text
}
