// Reads the cluster state from a manager's API. All reads are strict, so a manager that might have
// outdated data responds with an error.

import type { Machine } from './machine.ts'

interface Stored {
  readonly ID: string
  readonly Version: { readonly Index: number }
  readonly CreatedAt: string
  readonly UpdatedAt: string
}

interface TaskSpec {
  readonly ContainerSpec: { readonly Env?: readonly string[] }
}

export interface NodeJson extends Stored {
  readonly Description: { readonly Hostname: string }
  readonly Spec: {
    readonly Role: string
    readonly Availability: string
    readonly Labels?: Readonly<Record<string, string>>
  }
  readonly Status: { readonly State: string; readonly Addr: string }
  readonly ManagerStatus?: {
    readonly Leader?: boolean
    readonly Reachability: string
    readonly Addr: string
  }
}

export interface ServiceJson extends Stored {
  readonly Spec: {
    readonly Name: string
    readonly Labels: Readonly<Record<string, string>>
    readonly Mode: { readonly Replicated?: { readonly Replicas: number }; readonly Global?: object }
    readonly TaskTemplate: TaskSpec
  }
  readonly UpdateStatus?: { readonly State?: string; readonly Message?: string }
  readonly JobStatus?: {
    readonly JobIteration: { readonly Index?: number }
    readonly LastExecution?: string
  }
}

export interface TaskJson extends Stored {
  readonly ServiceID: string
  readonly NodeID?: string
  readonly Slot?: number
  readonly Spec: TaskSpec
  readonly DesiredState: string
  readonly Status: {
    readonly State: string
    readonly Err?: string
    readonly ContainerStatus?: { readonly ContainerID: string }
  }
  readonly JobIteration?: { readonly Index?: number }
}

export interface NamedJson extends Stored {
  readonly Spec: { readonly Name: string }
}

export interface State {
  readonly nodes: readonly NodeJson[]
  readonly services: readonly ServiceJson[]
  readonly tasks: readonly TaskJson[]
}

export async function readState(manager: Machine): Promise<State> {
  return {
    nodes: await read(manager, '/nodes'),
    services: await read(manager, '/services'),
    tasks: await read(manager, '/tasks'),
  }
}

export async function read<T>(manager: Machine, path: string): Promise<T> {
  const headers = { 'Skep-Read': 'strict' }
  const { status, body } = await manager.request({ path, headers, timeoutMs: 5_000 })
  if (status !== 200) throw new Error(`GET ${path} on ${manager.name}: ${status} ${body.trim()}`)
  return JSON.parse(body)
}

export function tasksOf(state: State, service: ServiceJson): readonly TaskJson[] {
  return state.tasks.filter((task) => task.ServiceID === service.ID)
}

export function isRunning(task: TaskJson): boolean {
  return task.Status.State === 'running'
}

/** Returns the value of the variable VERSION, which each update changes. */
export function versionOf(spec: TaskSpec): string {
  const prefix = 'VERSION='
  return spec.ContainerSpec.Env?.find((each) => each.startsWith(prefix))?.slice(prefix.length) ?? ''
}

/** Returns how often a job has been started. Its first run is iteration 0. */
export function runsOf({ JobStatus: job }: ServiceJson): number {
  const hasRun = job?.LastExecution !== undefined && !job.LastExecution.startsWith('0001')
  return hasRun ? (job.JobIteration.Index ?? 0) + 1 : 0
}

export type PlacedTask = TaskJson & { readonly node: string | undefined }

export async function readTasks(
  { manager }: { readonly manager: Machine },
  name: string,
): Promise<readonly PlacedTask[]> {
  const { nodes, services, tasks } = await readState(manager)
  const id = services.find(({ Spec }) => Spec.Name === name)?.ID
  return tasks
    .filter(({ ServiceID }) => ServiceID === id)
    .map((task) => ({
      ...task,
      node: nodes.find(({ ID }) => ID === task.NodeID)?.Description.Hostname,
    }))
}
