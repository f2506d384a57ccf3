// Tests how the overview describes a fleet, its pilot and its fallbacks.

import t from 'tap'
import { stackView } from '../../../agent/api/access/stack-view.ts'
import { applyChange } from '../../../core/status/overview.ts'
import { OverviewTracker } from '../../../core/status/overview-tracker.ts'
import { only, Shops, shop } from '../stack/support/shops.ts'

function overviewOf({ cluster }: Shops, view = cluster.view) {
  const tracker = new OverviewTracker()
  tracker.look({ view, nowMs: cluster.nowMs, ownName: '' }, 0)
  return applyChange(undefined, JSON.parse(JSON.stringify(tracker.whole())))
}

t.test('held nodes keep their tasks and jobs, and do not count toward the update', async (t) => {
  const fleet = new Shops().settle(shop(1)).settle(shop(2), { only })
  const { Cluster, Nodes, Services } = overviewOf(fleet)
  t.has(Cluster.Fleets, [{ Stack: 'shop', Revision: 2, Pilot: { Base: 1 }, Counts: { held: 2 } }])
  t.same(
    Nodes.flatMap(({ Fleets = [] }) => Fleets.map(({ State, Revision }) => `${State} ${Revision}`)),
    ['current 2', 'held 1', 'held 1'],
  )
  for (const { Name, Tasks } of Services)
    t.same(
      Tasks.map(({ Kept }) => Kept),
      [undefined, 'held', 'held'],
      Name,
    )
  t.has(Services[1], { IsPilot: true, Update: { Done: 1, Total: 1 } })
  const seenBy = (stack: string) => overviewOf(fleet, stackView(fleet.cluster.view, stack))
  t.same(seenBy('shop').Nodes, Nodes, 'a deploy key sees its fleet')
  t.notMatch(JSON.stringify(seenBy('other')), 'Fleets')
  t.notMatch(JSON.stringify(overviewOf(fleet.promote().run(40))), /Pilot|Kept/)
})

t.test('a fallback on one node sends only the row of that node', async (t) => {
  const fleet = new Shops()
    .settle(shop(1))
    .cut('c')
    .run(60)
    .settle(shop(2, { schema: 1 }))
  const tracker = new OverviewTracker()
  const look = ({ cluster: { view, nowMs } }: Shops) =>
    tracker.look({ view, nowMs, ownName: '' }, nowMs)
  look(fleet)
  const { Nodes } = look(fleet.fail('c web 2').repair('c').run(60))
  t.match(Nodes, { length: 1, 0: { Fleets: [{ State: /^failed$/, Message: /fallen back/ }] } })
  t.equal(overviewOf(fleet).Services[1].Tasks[2].Kept, 'fallback')
})
