// Small overviews for the tests of the page: a test names only what matters to it.

import { type Statuses, statusesOf } from '../../../agent/ui/status.ts'
import type {
  ConditionRow,
  NodeRow,
  ServiceWithTasks,
  TaskRow,
} from '../../../core/status/overview.ts'

export interface Plan {
  /** Over those of n1 and n2. */
  readonly nodes?: readonly Partial<NodeRow>[]
  /** Over those of `web`. */
  readonly service?: Partial<ServiceWithTasks>
  /** Over those of tasks that run on n1. */
  readonly tasks?: readonly Partial<TaskRow>[]
  readonly conditions?: readonly Partial<ConditionRow>[]
}

export function statusesFor({
  nodes = [],
  service,
  tasks = [{}, {}],
  conditions = [],
}: Plan): Statuses {
  return statusesOf({
    NowMs: 0,
    MoreConditions: 0,
    Cluster: { Name: 'berlin', Scope: 'cluster', AnsweredBy: 'n1', UtcOffsetMs: 0 },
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
  })
}
