// Tests services that follow an image tag, with three managers and a real registry. Each check is
// triggered by a new schedule, so that the test does not wait for the next minute.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { imageOf, openImageSite, registryHost, timeoutMs } from './image-site.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const { cluster, registry, publish, dueSchedule, awaitService, alerts } = await openImageSite(
  lab,
  3,
)
const shop = `${registryHost}/shop`
const must = (...args: readonly string[]): Promise<string> => cluster.must(1, ...args)

function check(name: string): Promise<string> {
  return must(
    'service',
    'update',
    '-d',
    '--label-add',
    `skep.update.schedule=${dueSchedule()}`,
    name,
  )
}

/** Waits until the leader has checked the tag twice, so that the first check has had its effect. */
async function checkTwice(): Promise<void> {
  const count = (): number => registry.log().split('"HEAD /v2/shop/manifests/stable').length
  for (const _ of [1, 2]) {
    const before = count()
    await check('web')
    await waitFor({ what: 'a check', timeoutMs }, () => count() > before)
  }
}

function awaitState(name: string, state: string): ReturnType<typeof awaitService> {
  return awaitService(name, ({ UpdateStatus }) => UpdateStatus?.State === state, 1)
}

function page(): Promise<string> {
  return lab.host(1).fetch(`http://${lab.host(1).address}:8000/`)
}

await publish('stable', 'one')
await must(
  ...['service', 'create', '--quiet', '--name', 'web', '--publish', '8000:8080'],
  ...['--label', 'skep.update=tag', '--label', 'skep.update.schedule=0 0 29 2 *'],
  ...['--update-order', 'start-first', '--update-monitor', '2s', '--rollback-monitor', '1s'],
  ...['--constraint', 'node.hostname==n2', `${shop}:stable`, '/start.sh'],
)

t.test(
  'a new image is deployed and audited, and stays away after a rollback by hand',
  async (t) => {
    await publish('stable', 'two')
    await check('web')
    const updated = await awaitState('web', 'completed')
    t.match(await page(), 'version two')
    t.match(await must('service', 'ls'), /UPDATES\n.* tag$/)
    t.match(await must('audit'), /update policy .* updated service web: image \S+ -> \S+$/)
    await must('service', 'rollback', '--quiet', 'web')
    const restored = await awaitState('web', 'rollback_completed')
    t.same(restored.ImageUpdates, { RejectedDigests: imageOf(updated).split('@').slice(1) })
    await checkTwice()
    t.equal(imageOf(await awaitService('web', () => true, 1)), imageOf(restored))
    t.match(await page(), 'version one')
  },
)

t.test('a broken image is rolled back and is not tried again', async (t) => {
  await publish('stable', 'three', 0)
  await check('web')
  const restored = await awaitState('web', 'rollback_completed')
  t.match(await page(), 'version one')
  t.match((await cluster.cli(1, 'status')).stdout, /web: The automatic update to \S+shop:stable/)
  t.match(
    await must('service', 'inspect', '--pretty', 'web'),
    /Rolled back:\t.*non-zero exit \(1\)/,
  )
  await checkTwice()
  t.same((await awaitService('web', () => true, 1)).ImageUpdates, restored.ImageUpdates)
  t.equal(imageOf(await awaitService('web', () => true, 1)), imageOf(restored))
})

t.test('a pattern finds the highest tag, which "stack deploy" keeps', async (t) => {
  await Promise.all(['1.2', '1.10', '2.0'].map((tag) => publish(tag, tag)))
  const path = join(lab.directory, 'compose.yml')
  const labels = { 'skep.update': '1.*', 'skep.update.schedule': '0 0 29 2 *' }
  const deploy = { labels, update_config: { monitor: '1s' } }
  writeFileSync(
    path,
    JSON.stringify({ services: { app: { image: `${shop}:1.2`, command: '/start.sh', deploy } } }),
  )
  await must('stack', 'deploy', '--detach=false', '-c', path, 'site')
  await check('site_app')
  const updated = await awaitState('site_app', 'completed')
  t.match(imageOf(updated), `${shop}:1.10@sha256:`)
  await must('stack', 'deploy', '-c', path, 'site')
  t.equal(imageOf(await awaitService('site_app', () => true, 1)), imageOf(updated))
  t.match(await must('stack', 'diff', '-c', path, 'site'), 'Nothing would change')
  await must('stack', 'rm', 'site')
})

t.test('the broken image has raised exactly one alert', async (t) => {
  await waitFor({ what: 'an alert', timeoutMs }, () => alerts().length > 0)
  t.match(alerts(), [/web: automatic update rolled back/])
  t.equal(alerts().length, 1)
})

t.test('a new leader finishes the update of a killed leader', async (t) => {
  const leader = await cluster.leader()
  await publish('stable', 'four')
  await check('web')
  await awaitService('web', ({ ImageUpdates }) => ImageUpdates?.LastRollback === undefined, 1)
  await cluster.agent(leader).kill()
  // If the leader was the node of the service, its task cannot change without the agent.
  if (leader === 1) await cluster.agent(leader).start()
  await awaitState('web', 'completed')
  t.match(await page(), 'version four')
})

t.test('an unreachable registry changes nothing, and the new leader records it', async (t) => {
  await registry.stop()
  await check('web')
  const { ImageUpdates } = await awaitService('web', (each) => !!each.ImageUpdates?.FailedCheck, 1)
  t.match(ImageUpdates?.FailedCheck?.Reason, `${registryHost} refuses connections`)
  t.match(await must('service', 'ls'), /tag \(check failed\)/)
  t.match(await page(), 'version four')
})
