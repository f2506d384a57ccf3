// Tests in virtual time when the silence of another node is reported to the managers.

import t from 'tap'
import { UnreachableNodes } from '../../../agent/network/unreachable-nodes.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'
import { manualClock } from '../../support/memory-net.ts'

const other = nodeIdOf(2)

function openSilent() {
  const clock = manualClock()
  const reports: (readonly string[])[] = []
  const nodes: UnreachableNodes = new UnreachableNodes(clock, () => reports.push(nodes.ids))
  const setDown = (isDown: boolean): void => nodes.setNodes(new Map([[other, { isDown }]]))
  nodes.setSession(true)
  setDown(false)
  nodes.setSilent(other, true)
  return { clock, nodes, reports, setDown }
}

t.test('a node is reported after 30 s of silence, and until it responds', async (t) => {
  const { clock, nodes, reports, setDown } = openSilent()
  clock.advance(29_000)
  setDown(false)
  t.same(reports, [])
  clock.advance(1_000)
  t.same(reports, [[other]])
  nodes.setSilent(other, false)
  t.same(reports, [[other], []])
})

t.test('the time during which either node was offline does not count', async (t) => {
  for (const side of ['other', 'own']) {
    const { clock, nodes, reports, setDown } = openSilent()
    const setOffline = (is: boolean): void => (side === 'own' ? nodes.setSession(!is) : setDown(is))
    clock.advance(20_000)
    setOffline(true)
    clock.advance(3_600_000)
    setOffline(false)
    clock.advance(29_000)
    t.same(reports, [], side)
    clock.advance(1_000)
    t.same(reports, [[other]], side)
  }
})
