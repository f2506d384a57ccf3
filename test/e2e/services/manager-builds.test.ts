// Tests which build a stack runs when two managers have different images under the same tag.

import { writeFileSync } from 'node:fs'
import t from 'tap'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openBareCluster } from '../support/bare-cluster.ts'

const cluster = await openBareCluster(t, { managers: 2, workers: 0 })
const [image, path] = ['localhost/app:1', `${cluster.lab.directory}/stack.yml`]
const networks = { default: { name: 'host', external: true } }
writeFileSync(path, JSON.stringify({ services: { app: { image } }, networks }))
const flags = ['--resolve-image=never', '-c', path, 'shop']

function build(place: number, content: string): Promise<unknown> {
  const files = [{ path: 'build', content }]
  return importImage(cluster.agent(place), { ...shellImage('localhost/app'), files })
}

/** Reports whether a deployment through this manager has replaced the tasks. */
async function deploy(place: number): Promise<boolean> {
  const output = await cluster.must(place, 'stack', 'deploy', '--detach', ...flags)
  return !output.includes('Unchanged services')
}

await t.test("another manager's older image does not replace the running build", async (t) => {
  await build(1, 'first')
  await cluster.must(1, 'image', 'tag', image, 'localhost/app:first')
  await build(0, 'second')
  await deploy(0)
  t.equal(await deploy(1), false)
  const updated = await cluster.cli(1, 'service', 'update', '--detach', '--force', 'shop_app')
  t.match(updated.stderr, `keeps its build of ${image} from n1`)
  t.equal(await deploy(0), false)
})

await t.test('a newer image on any manager replaces the running build', async (t) => {
  await build(1, 'third')
  t.equal(await deploy(1), true)
  t.equal(await deploy(0), false)
})

await t.test('the manager that has supplied the build can return to an older one', async (t) => {
  await cluster.must(1, 'image', 'tag', 'localhost/app:first', image)
  t.equal(await deploy(1), true)
})
