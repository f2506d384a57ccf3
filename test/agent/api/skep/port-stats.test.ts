// Tests how the port statistics of all nodes are combined.

import t from 'tap'
import { formatPortStats } from '../../../../agent/api/skep/port-stats.ts'
import { asId, type NodeId, type ServiceId, type TaskId } from '../../../../core/base/id.ts'
import type { BackendReport, PortReport } from '../../../../core/object/port-report.ts'
import type { PortConfig } from '../../../../core/object/service.ts'
import type { Task } from '../../../../core/object/task.ts'
import { Store } from '../../../../core/store/store.ts'

const port: PortConfig = {
  protocol: 'tcp',
  targetPort: 80,
  publishedPort: 8080,
  publishMode: 'ingress',
}

function backend(usage: Partial<BackendReport>): BackendReport {
  return {
    taskId: asId<TaskId>('t1'),
    place: '',
    isHere: false,
    isLeaving: false,
    connections: 0,
    connectionsTotal: 0,
    carried: 0,
    bytesIn: 0,
    bytesOut: 0,
    failures: 0,
    ...usage,
  }
}

function report(totals: Partial<PortReport['totals']>, one: BackendReport): PortReport {
  return {
    port: 8080,
    protocol: 'tcp',
    serviceName: 'web',
    state: 'listening',
    connections: 1,
    totals: {
      connections: 0,
      carried: 0,
      bytesIn: 0,
      bytesOut: 0,
      servedBytesIn: 0,
      servedBytesOut: 0,
      failures: 0,
      retries: 0,
      ...totals,
    },
    backends: [one],
  }
}

t.test(
  'traffic between nodes is counted once, and nodes that did not report are listed',
  async (t) => {
    // Three clients reached the task on node b, two of them through node a.
    const a = report(
      { connections: 2, bytesIn: 20, bytesOut: 200 },
      backend({ connectionsTotal: 2, bytesIn: 20, bytesOut: 200 }),
    )
    const b = report(
      { connections: 3, carried: 2, bytesIn: 30, servedBytesIn: 30, servedBytesOut: 300 },
      backend({ isHere: true, connectionsTotal: 3, carried: 2, bytesIn: 30, bytesOut: 300 }),
    )
    const document = formatPortStats(new Store().committed, {
      ports: [port],
      answers: [
        { nodeId: asId<NodeId>('a'), reports: [a] },
        { nodeId: asId<NodeId>('b'), reports: [b] },
        { nodeId: asId<NodeId>('c'), missed: 'the node is down' },
      ],
    })
    t.match(document, {
      Ports: [
        {
          PublishedPort: 8080,
          Connections: 3,
          Open: 2,
          BytesIn: 30,
          BytesOut: 300,
          Nodes: [
            { NodeID: 'a', Connections: 2 },
            { NodeID: 'b', Connections: 1 },
          ],
          Tasks: [{ ID: 't1', Connections: 3, BytesIn: 30, BytesOut: 300 }],
        },
      ],
      UnavailableNodes: [{ NodeID: 'c', Reason: 'the node is down' }],
      Missed: [{ NodeID: 'c', Reason: 'the node is down' }],
    })
  },
)

t.test("a node's claim to run a task that is assigned to another node is ignored", async (t) => {
  const draft = new Store().draft({ index: 1, nowMs: 1 })
  const web = { serviceId: asId<ServiceId>('web'), serviceName: 'web', serviceLabels: {} }
  draft.put<Task>({
    kind: 'task',
    id: asId('t1'),
    ...web,
    slot: 1,
    nodeId: asId('a'),
    specVersion: 1,
    spec: { container: { image: 'web' }, networks: [], forceUpdate: 0 },
    ports: [],
    networks: [],
    desiredState: 'running',
    status: { state: 'running', atMs: 1, message: 'started' },
  })
  const [a, b] = [2, 1_000_000].map((connectionsTotal) =>
    report({ connections: 2 }, backend({ isHere: true, connectionsTotal })),
  )
  const document = formatPortStats(draft, {
    ports: [port],
    answers: [a, b].map((each, at) => ({
      nodeId: asId<NodeId>(at === 0 ? 'a' : 'b'),
      reports: each === undefined ? [] : [each],
    })),
  })
  t.match(document, { Ports: [{ Tasks: [{ ID: 't1', Connections: 2 }] }] })
})
