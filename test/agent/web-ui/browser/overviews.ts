// Builds small overviews for the web UI tests, so that each test specifies only the fields that it
// cares about.

import { type Statuses, statusesOf } from '../../../../agent/web-ui/browser/status.ts'
import type {
  ClusterRow,
  ConditionRow,
  NodeRow,
  Overview,
  ServiceWithTasks,
  TaskRow,
} from '../../../../core/status/overview.ts'

export interface Plan {
  /** Overrides for the nodes n1 and n2. */
  readonly nodes?: readonly Partial<NodeRow>[]
  /** Overrides for the service `web`. */
  readonly service?: Partial<ServiceWithTasks>
  /** Overrides for the tasks, which run on n1 by default. */
  readonly tasks?: readonly Partial<TaskRow>[]
  readonly cluster?: Partial<ClusterRow>
  readonly conditions?: readonly Partial<ConditionRow>[]
}

export function statusesFor(plan: Plan): Statuses {
  return statusesOf(overviewFor(plan))
}

export function overviewFor({
  cluster,
  nodes = [],
  service,
  tasks = [{}, {}],
  conditions = [],
}: Plan): Overview {
  return {
    NowMs: 0,
    MoreConditions: 0,
    Cluster: { Name: 'berlin', Scope: 'cluster', AnsweredBy: 'n1', UtcOffsetMs: 0, ...cluster },
    Nodes: ['n1', 'n2'].map((Name, at) => ({
      ID: `id-${Name}`,
      Name,
      Role: 'worker',
      State: 'ready',
      Availability: 'active',
      Address: '',
      Architecture: '',
      CPUs: 1,
      MemoryBytes: 0,
      AgentVersion: '',
      ...nodes[at],
    })),
    Services: [
      {
        ID: 'id-web',
        Name: 'web',
        Mode: 'replicated',
        Image: 'web:2',
        Running: tasks.length,
        Desired: tasks.length,
        ...service,
        Tasks: tasks.map((task, at) => ({
          ID: `t${at}`,
          Slot: at + 1,
          NodeID: 'id-n1',
          SinceMs: 0,
          State: 'running',
          ...task,
        })),
      },
    ],
    Conditions: conditions.map((condition) => ({
      ID: 'c',
      Kind: 'task-fails',
      Subject: '',
      Message: '',
      Title: '',
      SinceMs: 0,
      Urgent: true,
      Follows: [],
      ...condition,
    })),
  }
}
