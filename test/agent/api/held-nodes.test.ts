// Tests the routes whose answers depend on the version that one node is meant to run.

import t from 'tap'
import { only, Shops, shop } from '../../core/stack/support/shops.ts'
import { run } from '../cli/support/memory-io.ts'
import { startCluster } from './api.ts'

const { view } = new Shops().settle(shop(1)).settle(shop(2), { only }).cluster
const api = await startCluster()
t.teardown(api.close)
api.backend.read = async () => view
const cli = (command: string) => run(['-H', `unix://${api.socket}`, ...command.split(' ')])

t.test('the tasks of held nodes are up to date, so a waiting command sees them', async (t) => {
  const filters = JSON.stringify({ service: ['shop_web'], '_up-to-date': ['true'] })
  const { body } = await api.ask('GET', `/tasks?filters=${encodeURIComponent(filters)}`)
  t.same(
    JSON.parse(body)
      .map(({ NodeID }) => NodeID)
      .sort(),
    ['a', 'b', 'c'],
  )
})

t.test('stack ls shows the summary of a fleet', async (t) => {
  t.match((await cli('stack ls')).out, /NODES\nshop .* pilot revision 2 on 1 node, 2 held\n/)
})

t.test('service run uses the version of its node', async (t) => {
  const images: string[] = []
  api.backend.submit = async ({ spec }) => {
    images.push(spec.task.container.image)
    return { id: 'job', warnings: [] }
  }
  for (const node of 'ab') t.has(await cli(`service run -d --slot ${node} shop_web`), { err: '' })
  t.same(images, ['good:0_2', 'good:0_1'])
})

for (const command of ['stack logs --node b shop', 'service logs shop_web.b']) {
  t.test(`${command} asks no other node`, async (t) => {
    const asked = new Set()
    api.backend.logs = async function* (ids) {
      for (const id of ids) asked.add(view.get('task', id).nodeId)
      yield []
    }
    await cli(command)
    t.same([...asked], ['b'])
  })
}
