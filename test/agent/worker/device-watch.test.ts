// Tests in virtual time what a worker does, and what its status shows, when a device comes and goes.

import { setImmediate } from 'node:timers/promises'
import t from 'tap'
import { DeviceWatch } from '../../../agent/worker/device-watch.ts'
import { present } from '../../../core/base/assert.ts'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { emptyOverlay } from '../../../core/dispatch/overlay.ts'
import type { DeviceIdentity, DeviceRecord } from '../../../core/machine/device-checks.ts'
import type { OperationName, OperationResult } from '../../../core/machine/task-driver.ts'
import { type WorkerEvent, WorkerMachine } from '../../../core/machine/worker.ts'
import {
  deviceFaultOf,
  deviceStates,
  formatDeviceFault,
} from '../../../core/object/device-fault.ts'
import type { Task } from '../../../core/object/task.ts'
import { healthMessages, isUnhealthy } from '../../../core/spec/lifecycle-labels.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { ownView } from '../../../core/status/own-view.ts'
import { service, task, worker } from '../../core/status/objects.ts'
import { manualClock } from '../../support/memory-net.ts'

const path = '/dev/stick'
const labels = { 'skep.devices': path }
const node = worker('n1')
const web = service('web', { restart: { condition: 'on-failure', maxAttempts: 1 } })

/** A worker without a manager that runs one task. */
class Box {
  device: DeviceIdentity | 'missing' | undefined = { number: 1, inode: 1 }
  startCount = 0
  readonly machine = new WorkerMachine()
  readonly task: Task
  watch: DeviceWatch
  readonly #clock = manualClock()
  #run = new AbortController()
  #saved: readonly DeviceRecord[] = []

  constructor(more: Partial<Task>) {
    const own = { nodeId: node.id, serviceLabels: labels, createdAtMs: 0, ...more }
    this.task = task(web, { state: 'assigned' }, own)
    this.watch = this.restartWatch()
    const memory = { tasks: [this.task], files: [], overlay: emptyOverlay, mesh: noMeshChange }
    this.step({ type: 'restored', nowMs: 0, ...memory })
    this.step({ type: 'listed', nowMs: 0, containers: new Map() })
  }

  get at() {
    return { nowMs: this.#clock.steadyMs(), taskId: this.task.id }
  }

  get status() {
    const all = conditionsOf(ownView(node, this.machine.tasks()), { nowMs: this.at.nowMs })
    const problems = all.conditions.filter(({ kind }) => kind === 'device')
    return { ...all, problems, text: problems.map(({ message }) => message).join() }
  }

  restartWatch(): DeviceWatch {
    const { after, steadyMs: bootMs } = this.#clock
    this.#run.abort()
    this.#run = new AbortController()
    this.watch = new DeviceWatch({
      machine: this.machine,
      clock: { after, bootMs, sleep: (ms) => new Promise((resolve) => after(ms, resolve)) },
      signal: this.#run.signal,
      probe: async () => new Map(this.device === undefined ? [] : [[path, this.device]]),
      load: () => this.#saved,
      save: (records) => {
        this.#saved = JSON.parse(JSON.stringify(records))
      },
      expand: (each) => each,
      onChecked: (_, verdict) => this.step({ type: 'devicesChecked', ...this.at, verdict }),
      onWait: (_, reason) => this.step({ type: 'waitSeen', ...this.at, reason }),
      onBug: (error) => t.error(error),
    })
    this.watch.adopt()
    return this.watch
  }

  step(event: WorkerEvent): void {
    for (const effect of this.machine.step(event)) {
      if (effect.type !== 'run') continue
      void this.#perform(effect.operation).then((result) =>
        this.step({ type: 'operationEnded', ...this.at, result }),
      )
    }
  }

  /** Lets time pass while the path leads to this device. */
  async pass(seconds: number, device = this.device): Promise<void> {
    this.device = device
    for (let second = 0; second < seconds; second++) {
      await setImmediate()
      this.#clock.advance(1_000)
      this.step({ type: 'ticked', ...this.at })
      await setImmediate()
    }
  }

  async exit(exitCode: number, device = this.device): Promise<void> {
    await Promise.all([this.watch.examineFailure(this.task.id), this.pass(1, device)])
    this.step({ type: 'exited', ...this.at, exit: { exitCode, isOomKilled: false } })
  }

  async #perform(operation: OperationName): Promise<OperationResult> {
    if (operation === 'stop') return { type: 'stopped' }
    if (operation === 'remove') return { type: 'removed' }
    await this.watch.during(this.task, { operation, signal: this.#run.signal }, async () => {})
    if (operation === 'prepare') return { type: 'prepared', containerId: 'c' }
    const container = { id: 'c', pid: ++this.startCount, exitCode: 0 }
    const started = { container, ports: [], addresses: [], hasHealthCheck: false }
    return { type: 'started', started }
  }
}

async function open(more: Partial<Task> = {}, device?: Box['device']): Promise<Box> {
  const box = new Box(more)
  await box.pass(100, device)
  return box
}

const [sameNumber, newNumber] = [
  { number: 1, inode: 2 },
  { number: 2, inode: 3 },
]
const privileged = { serviceLabels: { ...labels, 'skep.privileged': 'true' } }
const mounts = [{ type: 'bind', source: path, target: '/x' } as const]
const bound = { serviceLabels: {}, spec: { ...web.spec.task, container: { image: 'a', mounts } } }

t.test('an absent device is reported, and its return replaces the task for free', async (t) => {
  for (const more of [{}, privileged, bound]) {
    const box = await open(more)
    for (const [round, device] of [sameNumber, newNumber].entries()) {
      await box.pass(50, 'missing')
      t.equal(box.status.text, '')
      t.match(box.status.transitions, [{ message: /is absent/ }])
      box.restartWatch()
      await box.pass(20)
      t.equal(
        box.status.text,
        `web.1 on n1: the device ${path} has been absent for more than a minute.`,
      )
      await box.pass(2, device)
      t.equal(box.startCount, round + 1, 'one check is not enough')
      await box.pass(4)
      t.same([box.startCount, box.status.text], [round + 2, ''])
    }
    t.has(box.machine.drivers.get(box.task.id)?.restarts, { count: 0, failures: 0 })
  }
})

t.test(
  'a failed lookup, or a link that returns to the same device, replaces nothing',
  async (t) => {
    const box = await open()
    const { device } = box
    box.device = undefined
    await box.pass(90)
    t.equal(box.status.text, '')
    await box.pass(90, 'missing')
    await box.pass(10, device)
    t.same([box.startCount, box.status.text], [1, ''])
  },
)

t.test('a program that exits or is unhealthy without its device waits for it', async (t) => {
  for (const ending of [0, 1, 'unhealthy'] as const) {
    const box = await open()
    if (ending === 'unhealthy') {
      await box.pass(2, 'missing')
      box.step({ type: 'healthChanged', ...box.at, health: ending })
    } else await box.exit(ending, 'missing')
    await box.pass(200)
    t.match(box.status.text, /absent/)
    t.equal(box.startCount, 1)
    await box.pass(3, newNumber)
    t.same([box.startCount, box.machine.drivers.get(box.task.id)?.restarts?.count], [2, 0])
    await box.exit(1)
    t.equal(box.machine.drivers.get(box.task.id)?.restarts?.count, 1, 'an ordinary crash counts')
  }
})

t.test('a device that keeps changing causes one start a minute', async (t) => {
  for (const isExiting of [false, true]) {
    const box = await open()
    for (let inode = 2; inode < 32; inode++) {
      const device = { number: 1, inode }
      await (isExiting && box.machine.running().length > 0
        ? box.exit(1, device)
        : box.pass(1, device))
      await box.pass(9)
      if (inode > 4) t.match(box.status.text, /keeps disconnecting/)
    }
    t.equal(box.startCount, isExiting ? 7 : 6)
    await box.pass(100)
    t.same([box.machine.running().length, box.status.text], [1, ''])
  }
})

t.test('a job or a task that may start only once is reported instead of replaced', async (t) => {
  const once = { spec: { ...web.spec.task, restart: { condition: 'none' } } } as const
  for (const more of [once, { jobIteration: 0 }]) {
    const box = await open(more)
    await box.pass(10, sameNumber)
    t.match(box.status.notes, [{ text: /has changed since/ }])
    await box.pass(10, newNumber)
    const command = 'agent service update --force web'
    t.match(box.status.problems, [{ message: /cannot open it/, command }])
    await box.exit(0)
    t.same([box.startCount, box.machine.tasks()[0]?.status.state], [1, 'complete'])
  }
})

t.test('a program that runs once and resets its device completes', async (t) => {
  const box = await open({ serviceLabels: { ...labels, 'skep.restart': 'interrupted' } })
  await box.exit(0, 'missing')
  t.equal(box.machine.tasks()[0]?.status.state, 'complete')
})

t.test('a privileged task starts without its device, and gets it later', async (t) => {
  const box = await open(privileged, 'missing')
  t.same([box.startCount, box.status.text], [1, ''])
  await box.pass(6, newNumber)
  t.equal(box.startCount, 2)
})

t.test('a new device in a directory causes only a note', async (t) => {
  const box = await open({}, { number: 0, inode: 1, names: ['a'] })
  await box.pass(90, { number: 0, inode: 1, names: ['b'] })
  t.equal(box.startCount, 1)
  t.match(box.status.notes, [{ text: /has changed since.*update --force web/ }])
})

t.test('with a manager, a task that lacks its device returns to the scheduler', async (t) => {
  const box = await open()
  box.step({ type: 'sessionOpened', ...box.at })
  await box.exit(1, 'missing')
  // A released manager would drop any newer cause.
  t.has(box.machine.reports(), [{ status: { state: 'failed', cause: 'machine' } }])
  const next = { operation: 'prepare', signal: new AbortController().signal } as const
  const waiting = box.watch.during(box.task, next, async () => {})
  await Promise.all([t.rejects(waiting, { detail: { isDeviceAbsent: true } }), box.pass(15)])
})

t.test('a failing health check does not count while a device is to blame', async (t) => {
  for (const state of deviceStates) {
    const fault = { path: '/dev/a: the device /b', state }
    const error = `a warning; ${formatDeviceFault(fault)}`
    t.strictSame(present(deviceFaultOf({ error }), state), fault)
    t.equal(
      isUnhealthy(task(web, { message: healthMessages.unhealthy, error })),
      state === 'changed',
    )
  }
})
