// Provides the responses of played-agent.ts for a simulated fleet of 100 boxes. Every fifth box is offline,
// revision 2 is a pilot on four boxes, and shop97 has fallen back from it.

import { encodeFrame } from '../../../agent/base/log-frames.ts'
import { formatHistory } from '../../../core/stack/history-json.ts'
import { OverviewTracker } from '../../../core/status/overview-tracker.ts'
import { only, Shops, shop } from '../../core/stack/support/shops.ts'
import type { Size } from './played-agent.ts'

export function playFleet(): Size {
  const names = Array.from({ length: 100 }, (_, index) => `shop${index + 1}`)
  const offline = names.filter((_, index) => index % 5 === 4)
  const fleet = new Shops(names)
    .settle(shop(1))
    .cut(...offline)
    .run(60)
  for (const box of ['shop2', 'shop3']) fleet.label(box, { ring: 'pilot' })
  fleet
    .settle(shop(2, { schema: 1 }), { only })
    .fail('shop97 web 2')
    .label('shop97', { ring: 'pilot' })
  const { view, nowMs } = fleet.run(60).cluster
  const tracker = new OverviewTracker()
  tracker.look({ view, nowMs, ownName: 'cloud' }, 0)
  const services = view.all('service').map(({ id, spec }) => ({
    ID: id,
    Spec: { Name: spec.name, Labels: spec.labels, Mode: { Global: {} } },
  }))
  const nodes = names.map((ID) => ({ ID, Description: { Hostname: ID } }))
  const volumeOn = (ID: string) => ({
    Name: 'shop_data',
    Driver: 'local',
    State: offline.includes(ID) ? 'unreachable' : 'used',
    Node: { ID, Hostname: ID },
    Tasks: [`shop_web.${ID}`],
    Notes: ID === 'shop88' ? [{ Text: 'the last backup failed', IsProblem: true }] : [],
  })
  const logOn = (box: string) => {
    const details = `com.docker.swarm.node.id=${box},com.docker.swarm.task.id=t${box}`
    return encodeFrame(
      'stdout',
      Buffer.from(`${new Date(nowMs).toISOString()} ${details} sold in ${box}\n`),
    )
  }
  const tasks = names.map((NodeID) => ({ ID: `t${NodeID}`, NodeID }))
  const answers = new Map<string, unknown>([
    ['/skep/overview', tracker.whole()],
    [
      '/skep/stacks/shop/history',
      formatHistory(view, fleet.history, { shown: String, hasAuthors: false }),
    ],
    ['/services', services],
    ['/nodes', nodes],
    ['/tasks', tasks],
  ])
  for (const node of nodes) answers.set(`/nodes/${node.ID}`, node)
  for (const task of tasks) answers.set(`/tasks/${task.ID}`, task)
  for (const service of services) {
    answers.set(`/services/${service.Spec.Name}`, service)
    answers.set(`/services/${service.ID}/logs`, Buffer.concat(names.map(logOn)))
  }
  const volumes = (node: string | null) => ({
    Volumes: (node ? [node] : names).map(volumeOn),
    Missed: (node ? [] : offline).map((Hostname) => ({ Hostname, Reason: 'the node is down' })),
  })
  return {
    nodes: names.length,
    services: 0,
    replicas: 0,
    answer: (path, query) =>
      path === '/skep/volumes' ? volumes(query.get('node')) : answers.get(path),
  }
}
