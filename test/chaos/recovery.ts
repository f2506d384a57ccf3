// Waits until the cluster has recovered completely. The checks run from the cheapest to the most
// expensive, and all of them must pass in one attempt.

import { setTimeout as sleep } from 'node:timers/promises'
import { incidentMs } from '../../core/base/bugs.ts'
import { reasonOf } from '../../core/base/error.ts'
import { errorEvents } from '../../core/base/error-events.ts'
import type { Machine } from './machine.ts'
import { pick, type Site } from './site.ts'
import {
  isRunning,
  type NamedJson,
  type NodeJson,
  read,
  readState,
  runsOf,
  type State,
  tasksOf,
  versionOf,
} from './state.ts'
import { ports, secretText } from './workloads.ts'

/** The limit is generous, because it must separate a stuck cluster from a slow test machine. */
const recoverySecondsMax = Number(process.env['RECOVERY_SECONDS'] || 180)
const dateToleranceMs = 5_000
const jobSilenceMsMax = 75_000

/** Each check returns the problems that it sees. */
type Check = (site: Site, state: State) => readonly string[] | Promise<readonly string[]>

const checks: readonly Check[] = [
  checkNodes,
  checkLeader,
  checkServices,
  checkJob,
  checkPorts,
  checkDates,
  checkStatus,
]

/**
 * Waits until all checks pass, and stores the cluster state in the site. Throws the remaining problems
 * after the time limit, and gives up early if a client has found a violation.
 */
export async function awaitRecovery(site: Site): Promise<void> {
  const deadlineMs = performance.now() + recoverySecondsMax * 1000
  let extensionMs: number | undefined
  for (;;) {
    const [violation] = site.problems
    if (violation !== undefined) throw new Error(violation)
    const problems = await findProblems(site).catch((error) => [reasonOf(error)])
    if (problems.length === 0) return
    const lateMs = performance.now() - deadlineMs
    if (lateMs > 0) extensionMs ??= (await isUnstable(site)) ? incidentMs : 0
    if (lateMs > (extensionMs ?? 0)) {
      const heading = `the cluster has not recovered within ${recoverySecondsMax} seconds:`
      throw new Error([heading, ...problems].join('\n'))
    }
    await sleep(500)
  }
}

/**
 * Faults in successive rounds can depose the same leader, which the status reports for `incidentMs`.
 * That report must still end, so a cluster that keeps changing its leader fails the round.
 */
async function isUnstable(site: Site): Promise<boolean> {
  const { stdout } = await pick(site.managers, 0).cli(['status'])
  return stdout.includes(errorEvents['raft.leadership-unstable'].text)
}

async function findProblems(site: Site): Promise<readonly string[]> {
  const exited = site.machines.filter((machine) => !machine.isAgentRunning)
  if (exited.length > 0) return exited.map(({ name }) => `The agent on ${name} has exited.`)
  const state = await readState(pick(site.managers, 0))
  for (const check of checks) {
    const problems = await check(site, state)
    if (problems.length > 0) return problems
  }
  site.state = state
  site.managers = machinesWhere(site, state, isManager)
  site.drained = machinesWhere(site, state, (node) => !isActive(node))
  return []
}

function checkNodes(site: Site, { nodes }: State): readonly string[] {
  if (nodes.length !== site.machines.length) return [`The cluster has ${nodes.length} nodes.`]
  return site.machines.flatMap(({ name, address }) => {
    const node = nodes.find(({ Description }) => Description.Hostname === name)
    if (node === undefined) return [`Node ${name} is not listed.`]
    const { Status, ManagerStatus } = node
    if (Status.State !== 'ready') return [`Node ${name} is ${Status.State}.`]
    if (ManagerStatus?.Reachability !== (isManager(node) ? 'reachable' : undefined)) {
      return [`The ${node.Spec.Role} ${name} has the status ${JSON.stringify(ManagerStatus)}.`]
    }
    const listed = [Status.Addr, ManagerStatus?.Addr.replace(/:\d+$/, '') ?? address]
    const stale = listed.find((each) => each !== address)
    return stale === undefined ? [] : [`Node ${name} is at ${address}, but is listed at ${stale}.`]
  })
}

async function checkLeader(site: Site, state: State): Promise<readonly string[]> {
  const views = new Set<string>()
  for (const manager of machinesWhere(site, state, isManager)) {
    const nodes = await read<readonly NodeJson[]>(manager, '/nodes')
    const leaders = nodes.filter(({ ManagerStatus }) => ManagerStatus?.Leader === true)
    if (leaders.length !== 1) return [`Manager ${manager.name} lists ${leaders.length} leaders.`]
    views.add(pick(leaders, 0).Description.Hostname)
  }
  return views.size === 1 ? [] : [`The managers list different leaders: ${[...views].join(', ')}.`]
}

function checkServices(_site: Site, state: State): readonly string[] {
  return state.services.flatMap((service) => {
    const { Name, Mode, TaskTemplate } = service.Spec
    if (service.JobStatus !== undefined) return []
    const { State: update = 'completed', Message } = service.UpdateStatus ?? {}
    const tasks = tasksOf(state, service)
    const errors = [...new Set(tasks.flatMap(({ Status }) => Status.Err || []))].join('; ')
    const details = errors === '' ? '' : ` Errors of its tasks: ${errors}`
    if (update !== 'completed')
      return [`The update of ${Name} is ${update} (${Message}).${details}`]
    const wanted = Mode.Replicated?.Replicas ?? state.nodes.filter(isActive).length
    const running = tasks.filter(isRunning)
    const current = running.filter(
      (task) => task.DesiredState === 'running' && versionOf(task.Spec) === versionOf(TaskTemplate),
    )
    if (running.length === wanted && current.length === wanted) return []
    const counts = `${running.length} tasks, of which ${current.length} are current`
    return [`Service ${Name} needs ${wanted} tasks but runs ${counts}.${details}`]
  })
}

function checkJob(site: Site, state: State): readonly string[] {
  const silenceMs = Date.now() - site.job.lastRunSeenMs
  if (silenceMs > jobSilenceMsMax) {
    return [`The job minutely has not run for ${Math.round(silenceMs / 1000)} seconds.`]
  }
  const job = state.services.find(({ Spec }) => Spec.Name === 'minutely')
  if (job === undefined) return ['The job minutely is missing.']
  const runs = runsOf(job)
  const isComplete = tasksOf(state, job).some(
    (task) => (task.JobIteration?.Index ?? 0) === runs - 1 && task.Status.State === 'complete',
  )
  return runs === 0 || isComplete ? [] : [`Run ${runs} of the job minutely has not completed.`]
}

async function checkPorts(site: Site, state: State): Promise<readonly string[]> {
  const active = machinesWhere(site, state, isActive)
  const visit = async (machine: Machine, name: keyof typeof ports): Promise<readonly string[]> => {
    const service = state.services.find(({ Spec }) => Spec.Name === name)
    if (service === undefined) return [`Service ${name} is missing.`]
    const secret = name === 'web' ? secretText : ''
    const wanted = `${versionOf(service.Spec.TaskTemplate)},${secret},overlay`
    const page = await site.fetch(machine, ports[name], 'page')
    if (page === wanted) return []
    return [`The port of ${name} on ${machine.name} returns "${page}" instead of "${wanted}".`]
  }
  const visits = [
    ...site.machines.flatMap((machine) => [visit(machine, 'web'), visit(machine, 'counter')]),
    ...active.map((machine) => visit(machine, 'global')),
  ]
  return (await Promise.all(visits)).flat()
}

/** Checks that a new object gets the real time, and that no existing object has a future date. */
async function checkDates(site: Site, state: State): Promise<readonly string[]> {
  const manager = pick(site.managers, 0)
  const beforeMs = Date.now()
  const body = { Name: `date-${beforeMs}`, Data: btoa('date') }
  await manager.request({ method: 'POST', path: '/configs/create', body })
  const probe = await read<NamedJson>(manager, `/configs/${body.Name}`)
  await manager.request({ method: 'DELETE', path: `/configs/${body.Name}` })
  const now = new Date()
  const clocks = `All clocks show ${now.toISOString()}, but`
  if (Date.parse(probe.CreatedAt) < beforeMs - dateToleranceMs) {
    return [`${clocks} a new object is dated ${probe.CreatedAt}.`]
  }
  const { nodes, services, tasks } = state
  return Object.entries({
    'new object': [probe],
    node: nodes,
    service: services,
    task: tasks,
  }).flatMap(([kind, objects]) => {
    const dates = objects.flatMap(({ CreatedAt, UpdatedAt }) => [CreatedAt, UpdatedAt])
    const ahead = dates.find((date) => Date.parse(date) > now.getTime() + dateToleranceMs)
    return ahead === undefined ? [] : [`${clocks} a ${kind} is dated ${ahead}.`]
  })
}

async function checkStatus(site: Site): Promise<readonly string[]> {
  for (const machine of site.machines) {
    const { code, stdout, stderr } = await machine.cli(['status'])
    if (code !== 0)
      return [`"agent status" on ${machine.name} exits with ${code}:\n${stdout}${stderr}`]
  }
  return []
}

function machinesWhere(site: Site, state: State, isSo: (node: NodeJson) => boolean): Machine[] {
  const names = state.nodes.filter(isSo).map(({ Description }) => Description.Hostname)
  return site.machines.filter(({ name }) => names.includes(name))
}

function isManager(node: NodeJson): boolean {
  return node.Spec.Role === 'manager'
}

function isActive(node: NodeJson): boolean {
  return node.Spec.Availability === 'active'
}
