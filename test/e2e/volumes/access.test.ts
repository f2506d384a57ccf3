// Tests `VolumeAccess` with real containers on Docker and on the built-in runtime. A worker runs in
// the test's process, and the test assigns tasks to it as a manager would.

import { execFileSync } from 'node:child_process'
import {
  chmodSync,
  chownSync,
  existsSync,
  linkSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock as clock } from '../../../agent/base/clock.ts'
import { createDockerExecutor } from '../../../agent/containers/docker/docker-executor.ts'
import type { Executor } from '../../../agent/containers/executor.ts'
import { createEmbeddedExecutor } from '../../../agent/containers/runtime/embedded-executor.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import { realDisk as disk } from '../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../agent/storage/durable-files.ts'
import { openVolumeAccess } from '../../../agent/volume/access/volume-access.ts'
import type { VolumeAccess } from '../../../agent/volume/contracts.ts'
import { WorkerHost } from '../../../agent/worker/worker-host.ts'
import { nsPerMs } from '../../../core/base/time.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import { WorkerMachine } from '../../../core/machine/worker.ts'
import type { ContainerSpec } from '../../../core/object/service.ts'
import { type Task, type TaskState, taskName } from '../../../core/object/task.ts'
import { decideDestruction } from '../../../core/object/volume/destruction.ts'
import { decideRestart } from '../../../core/schedule/restart-policy.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { testNode as nodeId } from '../../agent/containers/task.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { enterNewNetworkNamespace, openTestRuntime, script, soon } from '../../support/runtime.ts'
import { waitFor } from '../../support/wait.ts'
import { type RuntimeName, sqliteImage } from './support.ts'

const permit = decideDestruction({ type: 'user-request' })
const old = { suffix: 'old', cause: 'restored' } as const
const timeoutMs = 60_000
const log = (): void => undefined
const ignore = async (): Promise<void> => undefined

// The engine shares the test's pid namespace, so that the test can find the containers' cgroups.
const lab = await openLab({ hosts: 1, isolation: 'network' })
const engine = await startEngine(lab.host(0))
await importImage(engine, shellImage())
enterNewNetworkNamespace()
const embedded = openTestRuntime()
t.teardown(() => embedded.close().finally(() => lab.close()))

let testCount = 0

class TestNode {
  /** The name of a volume that no other test uses. */
  readonly name = `data${++testCount}`
  readonly directory = join(lab.directory, this.name)
  readonly #runtime: RuntimeName
  readonly #tasks: Task[] = []
  executor: Executor
  access: VolumeAccess
  worker: WorkerHost

  constructor(t: Test, runtime: RuntimeName) {
    this.#runtime = runtime
    mkdirSync(this.directory)
    const executors = [this.#openExecutor()] as const
    this.executor = executors[0]
    this.access = openVolumeAccess({ ownId: 'n1', executor: this.executor, clock })
    this.worker = this.#openWorker()
    t.teardown(async () => {
      this.worker.close()
      for (const { id } of this.#tasks) await this.executor.remove(id, soon())
      for (const executor of new Set([...executors, this.executor])) await executor.close()
    })
  }

  /** Starts another executor and worker without closing the executor, as after SIGKILL. */
  restart(): void {
    this.worker.close()
    this.executor = this.#openExecutor()
    this.access = openVolumeAccess({ ownId: 'n1', executor: this.executor, clock })
    this.worker = this.#openWorker()
    this.#assign()
  }

  /** Assigns a task that appends a line to /data/log all the time. */
  assignWriter(container: Partial<ContainerSpec> = {}, given: Parameters<typeof script>[2] = {}) {
    const loop = `trap 'echo stopped >/data/stopped; exit' TERM; while :; do echo . >>/data/log; usleep 5000; done`
    const mounts = [{ type: 'volume', source: this.name, target: '/data' }] as const
    const volumes = container.mounts === undefined ? [{ name: this.name, isNew: true }] : []
    const task = script(loop, { mounts, ...container }, { volumes, ...given })
    this.#tasks.push(task)
    this.#assign()
    return task
  }

  task({ id }: Task): Task | undefined {
    return this.worker.tasks().find((task) => task.id === id)
  }

  awaitStatus(task: Task, wanted: TaskState | RegExp): Promise<Task> {
    const describe = (): string => JSON.stringify(this.task(task)?.status)
    return waitFor({ what: `status ${wanted}`, timeoutMs, describe }, () => {
      const { state, error = '' } = this.task(task)?.status ?? {}
      return (wanted instanceof RegExp ? wanted.test(error) : state === wanted) && this.task(task)
    })
  }

  pathOf(name = this.name): Promise<string> {
    return this.access.open([name], async ([path = '']) => path, soon())
  }

  freeze<T>(work: (signal: AbortSignal) => Promise<T>, limitMs = timeoutMs, name = this.name) {
    return this.access.paused(
      { names: [name], policy: { type: 'freeze', limitMs } },
      work,
      soon(90),
    )
  }

  #assign(): void {
    this.worker.assign({
      isComplete: true,
      tasks: this.#tasks,
      removed: [],
      files: [],
      removedFiles: [],
      overlay: noOverlayChange,
      mesh: noMeshChange,
    })
  }

  #openExecutor(): Executor {
    const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
    const [path, frozenPath] = [`${this.directory}/volumes.json`, `${this.directory}/frozen`]
    const options = { nodeId, log, clock, volumeMemory: { path, frozenPath, files } }
    return this.#runtime === 'docker'
      ? createDockerExecutor({ ...options, socket: engine.url })
      : createEmbeddedExecutor({ ...options, runtime: embedded.runtime })
  }

  #openWorker(): WorkerHost {
    const worker = new WorkerHost({
      machine: new WorkerMachine(),
      executor: this.executor,
      ingress: { setTable: log, setHosts: log, drain: ignore },
      overlay: { setState: log, ready: ignore, started: log, ended: log, engineFound: log },
      clock,
      log,
      report: log,
      store: log,
      node: () => ({ hostname: 'n1', platform: { architecture: 'x86_64', os: 'linux' } }),
      leaseOverMs: () => 0,
      onEngine: log,
      onEngineLost: log,
      onFatal: (error) => t.fail(String(error)),
    })
    worker.start()
    return worker
  }
}

function sizeOf(path: string): number {
  return statSync(path, { throwIfNoEntry: false })?.size ?? 0
}

async function awaitGrowth(path: string, lines = 1): Promise<void> {
  const wanted = sizeOf(path) + 2 * lines
  await waitFor({ what: `growth of ${path}`, timeoutMs }, () => sizeOf(path) >= wanted)
}

/** Runs a writer and another container, whose progress shows that the writer had time to write. */
async function startWriter(node: TestNode, container: Partial<ContainerSpec> = {}) {
  const task = node.assignWriter(container)
  const other = join(node.directory, 'other')
  mkdirSync(other)
  node.assignWriter({ mounts: [{ type: 'bind', source: other, target: '/data' }] }, { slot: 2 })
  await node.awaitStatus(task, 'running')
  const directory = await node.pathOf(container.mounts?.[0]?.source)
  const path = join(directory, 'log')
  await awaitGrowth(path)
  const isStill = async (lines = 20): Promise<boolean> => {
    const before = sizeOf(path)
    await awaitGrowth(join(other, 'log'), lines)
    return sizeOf(path) === before
  }
  return { task, directory, path, isStill }
}

for (const runtime of ['embedded', 'docker'] as const) {
  t.test(`${runtime}: a pause freezes only the writers, and ends at its limit`, async (t) => {
    const node = new TestNode(t, runtime)
    const { task, path, isStill } = await startWriter(node)
    t.same(await node.access.users([node.name], soon()), [taskName(task)])
    const order: string[] = []
    const turn = (name: string): Promise<boolean> =>
      node.freeze(() => {
        order.push(name)
        return isStill().finally(() => order.push(name))
      })
    t.same(await Promise.all([turn('a'), turn('b')]), [true, true])
    t.same(order, ['a', 'a', 'b', 'b'])
    await awaitGrowth(path)
    const late = node.freeze(() => awaitGrowth(path), 300)
    await t.rejects(late, { code: 'timeout', message: /skep\.volume\.pause/ })
    await t.rejects(node.access.remove(node.name, permit, soon()), { code: 'conflict' })
    await t.rejects(node.access.setAside(node.name, old, soon()), { code: 'conflict' })
    t.notOk(existsSync(join(node.directory, 'frozen')))
  })

  t.test(`${runtime}: a pause fails no health check, but a real failure counts`, async (t) => {
    const node = new TestNode(t, runtime)
    const test = ['CMD-SHELL', 'echo . >>/data/checks; test ! -e /data/sick']
    const health = { test, intervalNs: 100 * nsPerMs, timeoutNs: 3_000 * nsPerMs, retries: 1 }
    const { task, directory, isStill } = await startWriter(node, { health })
    // The other container needs longer than the check's timeout for this many lines.
    t.ok(await node.freeze(() => isStill(650)))
    await awaitGrowth(join(directory, 'checks'), 3)
    t.equal(node.task(task)?.status.state, 'running')
    writeFileSync(join(directory, 'sick'), '')
    t.match((await node.awaitStatus(task, 'failed')).status.error, /unhealthy container/)
  })

  t.test(`${runtime}: the next agent and a stopping agent thaw the containers`, async (t) => {
    const node = new TestNode(t, runtime)
    const { task, path } = await startWriter(node)
    const killed = node.freeze(async () => {
      node.restart()
      await awaitGrowth(path)
    })
    await t.rejects(killed, { code: 'timeout' }, 'the interrupted pause has no result')
    await node.awaitStatus(task, 'running')
    const stopped = node.freeze(async () => {
      node.worker.close()
      await node.executor.close()
      await awaitGrowth(path)
    })
    await t.rejects(stopped, { code: 'timeout' })
    node.restart()
  })

  t.test(`${runtime}: the stop policy ends a task, and its replacement waits`, async (t) => {
    const node = new TestNode(t, runtime)
    const restart = { condition: 'none' } as const
    const task = node.assignWriter({}, { with: { restart } })
    await node.awaitStatus(task, 'running')
    const directory = await node.pathOf()
    await awaitGrowth(join(directory, 'log'))
    const work = async (): Promise<Task> => {
      t.ok(existsSync(join(directory, 'stopped')), 'the program received its stop signal')
      const decision = decideRestart(await node.awaitStatus(task, 'failed'), clock.nowMs())
      t.match(decision, { isAllowed: true, restarts: { count: 0, failures: 0 } })
      return await node.awaitStatus(
        node.assignWriter(),
        /^waits for volume data\d+, because a copy, backup/,
      )
    }
    const request = { names: [node.name], policy: { type: 'stop' } } as const
    await node.awaitStatus(await node.access.paused(request, work, soon(90)), 'running')
  })

  t.test(`${runtime}: reservations survive a restart, until all owners end them`, async (t) => {
    const node = new TestNode(t, runtime)
    const names = [node.name]
    await node.access.reserve(names, 'it is a copy')
    await node.access.reserve(names, 'it is being restored', 'restore')
    await node.access.create(node.name, [], soon())
    node.restart()
    const task = node.assignWriter()
    await node.awaitStatus(task, /^waits for volume data\d+, because it is a copy$/)
    await t.rejects(node.executor.prepare(task, soon()), { code: 'unavailable' })
    await node.access.reserve(names, undefined)
    await node.awaitStatus(task, /it is being restored$/)
    t.equal(await node.access.inspect(node.name, soon()), 'empty')
    await node.access.reserve(names, undefined, 'restore')
    await node.awaitStatus(task, 'running')
  })

  t.test(`${runtime}: a volume that was set aside is empty and not missing`, async (t) => {
    const node = new TestNode(t, runtime)
    const { access, executor, name } = node
    const task = node.assignWriter({ args: ['sh', '-c', 'echo 1 >/data/a; chown 7:8 /data'] })
    await node.awaitStatus(task, 'complete')
    t.equal(await access.inspect(name, soon()), 'filled')
    for (const _ of [1, 2]) t.equal(await access.setAside(name, old, soon()), `${name}_old`)
    const aside = await node.pathOf(`${name}_old`)
    t.equal(readFileSync(join(aside, 'a'), 'utf8'), '1\n')
    t.match(statSync(aside), { uid: 7, gid: 8 })
    t.equal(await access.inspect(name, soon()), 'empty')
    t.same((await executor.volumes.look(soon())).missing, [])
    writeFileSync(join(await node.pathOf(), 'a'), '2\n')
    await t.rejects(access.setAside(name, old, soon()), { code: 'conflict' })
    t.equal(readFileSync(join(aside, 'a'), 'utf8'), '1\n', 'no file is overwritten')
    await access.remove(name, permit, soon())
    t.equal(await access.inspect(name, soon()), 'absent')
    const { names, missing } = await executor.volumes.look(soon())
    t.notOk([...names, ...missing].includes(name))
    await t.rejects(node.pathOf(), { code: 'not-found' })
  })

  t.test(`${runtime}: a volume with bind options has its files in the directory`, async (t) => {
    const node = new TestNode(t, runtime)
    const { access, name } = node
    const device = join(node.directory, 'device')
    const volumeWith = (options: Record<string, string>): Task => {
      const volume = { driver: { name: 'local', options } }
      const mounts = [
        { type: 'volume', source: 'data{{.Task.Slot}}', target: '/d', volume },
      ] as const
      return script('true', { mounts })
    }
    await access.create(name, [volumeWith({ type: 'none', o: 'bind', device })], soon())
    t.equal(await node.pathOf(), device)
    writeFileSync(join(device, 'a'), '')
    await access.remove(name, permit, soon())
    t.same(readdirSync(device), [])
    const onDisk = volumeWith({ type: 'ext4', device: '/dev/absent' })
    await t.rejects(access.create(name, [onDisk], soon()), { code: 'not-supported' })
    await access.fetchImages([onDisk], soon())
    const unknown = script('true', { image: '127.0.0.1:1/absent:1' })
    await t.rejects(access.fetchImages([unknown], soon(90)), { code: 'not-found' })
  })

  t.test(`${runtime}: the writers of a pinned directory are frozen too`, async (t) => {
    const node = new TestNode(t, runtime)
    const source = join(node.directory, 'pinned/db')
    await node.access.create(source, [], soon())
    const mounts = [{ type: 'bind', source, target: '/data' }] as const
    const { isStill } = await startWriter(node, { mounts })
    t.ok(await node.freeze(() => isStill(), timeoutMs, source))
    t.notOk(await isStill(100))
  })
}

t.test('an empty mount point is a missing directory, also after a restart', async (t) => {
  const node = new TestNode(t, 'embedded')
  const path = join(node.directory, 'pinned')
  await node.access.create(path, [], soon())
  await node.access.open([path], async () => writeFileSync(join(path, 'a'), ''), soon())
  await node.access.markBackedUp(path)
  renameSync(path, `${path}.disk`)
  mkdirSync(path)
  node.restart()
  await t.rejects(node.pathOf(path), { code: 'not-found' })
  renameSync(`${path}.disk`, path)
  t.equal(await node.access.inspect(path, soon()), 'filled')
  await t.rejects(node.pathOf(join(path, 'a')), { message: /is a file/ })
  await t.rejects(node.pathOf('/etc'), { code: 'invalid-argument' })
})

t.test('files move to another file system, and no link or mount is followed', async (t) => {
  const node = new TestNode(t, 'embedded')
  const [path, outside] = [join(node.directory, 'disk'), join(node.directory, 'outside')]
  for (const directory of [path, outside]) mkdirSync(directory)
  writeFileSync(join(outside, 'kept'), '')
  execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', path])
  try {
    writeFileSync(join(path, 'a'), 'data')
    chownSync(join(path, 'a'), 7, 8)
    linkSync(join(path, 'a'), join(path, 'b'))
    symlinkSync(outside, join(path, 'link'))
    chmodSync(path, 0o750)
    await t.rejects(node.access.remove(node.directory, permit, soon()), {
      message: /is mounted at/,
    })
    const aside = await node.access.setAside(path, old, soon())
    t.same(readdirSync(path), [])
    t.match(statSync(join(aside, 'b')), { uid: 7, gid: 8, nlink: 2, size: 4 })
    t.equal(statSync(aside).mode & 0o777, 0o750)
    await node.access.remove(aside, permit, soon())
    t.notOk(existsSync(aside))
    t.same(readdirSync(outside), ['kept'])
  } finally {
    execFileSync('umount', [path])
  }
})

t.test(
  'a standalone container is frozen, has its mapped files synced, and is not stopped',
  async (t) => {
    const node = new TestNode(t, 'docker')
    const docker = (...args: string[]): Promise<string> => mustDocker({ host: engine.url }, ...args)
    await importImage(engine, sqliteImage())
    await docker('run', '-d', '--name', 'db', '-v', `${node.name}:/data`, 'skep/sqlite:1')
    const shared = join(await node.pathOf(), 'db.sqlite-shm')
    const processes = async (): Promise<string[]> =>
      (await docker('top', 'db', '-o', 'pid')).match(/\d+/g) ?? []
    const mappingOf = (pid: string): string =>
      /db\.sqlite-shm\n[\s\S]*?VmFlags/.exec(readTextIfAny(`/proc/${pid}/smaps`))?.[0] ?? ''
    const isDirty = (pid: string): boolean => /_Dirty: +[1-9]/.test(mappingOf(pid))
    // An earlier write could lock the database while the container opens it, which would fail.
    await waitFor({ what: `idle connection to ${shared}`, timeoutMs }, async () => {
      const lines = (await docker('top', 'db', '-o', 'pid,args')).split('\n')
      const idle = lines.find((line) => line.trimEnd().endsWith('sqlite3 /data/db.sqlite'))
      return mappingOf(idle?.match(/\d+/)?.[0] ?? '') !== ''
    })
    const pid = await waitFor({ what: `dirty mapping of ${shared}`, timeoutMs }, async () => {
      // Any `sync` on this machine cleans the mapping, so each attempt writes again.
      await docker('exec', 'db', 'sqlite3', '/data/db.sqlite', 'PRAGMA user_version=1')
      return (await processes()).find(isDirty)
    })
    t.match(
      await node.freeze(async () => mappingOf(pid)),
      /Shared_Dirty: +0 kB\nPrivate_Clean: .*\nPrivate_Dirty: +0 kB/,
    )
    const request = { names: [node.name], policy: { type: 'stop' } } as const
    await t.rejects(node.access.paused(request, ignore, soon()), { message: /container db writes/ })
    await docker('pause', 'db')
    await node.freeze(ignore)
    await t.resolves(docker('unpause', 'db'), 'the pause of the user has lasted')
    await docker('rm', '-f', 'db')
  },
)
