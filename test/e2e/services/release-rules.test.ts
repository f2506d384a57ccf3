// Confirms the rules of docs/releases.md with real agents, on both runtimes. test/sim/releases combines the
// rules with each other and with faults.

import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { crashAfter, onEachBox, openReleaseSite, Project, serve } from '../support/release-site.ts'

const cluster = await openReleaseSite(t)
const briefTrial = { update_config: { monitor: '3s' } }
const runtimes = [
  ['n2', 'Docker'],
  ['n3', 'the built-in runtime'],
] as const
const on = (node: string) => ({ placement: { constraints: [`node.hostname==${node}`] } })

// The stories use separate stacks, and spend most of their time waiting.
t.jobs = 4

t.test(
  'rules 3 and 7: a late crash reaches two boxes at most, also if it is repeated',
  async (t) => {
    const shop = new Project(cluster, 'trial')
    const file = (version: string, script: string, deploy = {}) => ({
      ...onEachBox,
      services: { pos: shop.program(version, script, { ports: ['8081:80'], deploy }) },
    })
    await shop.mustDeploy(file('v1', serve, briefTrial))
    t.equal((await shop.deploy(file('v2', crashAfter(7)), '--wait')).code, 1)
    const hit = shop.boxesOf('v2')
    t.equal(hit.length, 2, 'the trial of a fleet is longer than 5 seconds')
    await shop.awaitServing(8081, 'v1 v1 v1')
    const before = shop.starts.length
    t.equal((await shop.stack('deploy --wait')).code, 1)
    t.match(shop.starts.slice(before).join(), / v2/, 'the version is tried again')
    t.same(shop.boxesOf('v2'), hit)
    await shop.awaitServing(8081, 'v1 v1 v1')
  },
)

for (const [node, runtime] of runtimes) {
  t.test(`rule 5: a crash loop withdraws a good revision on ${runtime}`, async (t) => {
    const site = new Project(cluster, `good-${node}`)
    const file = (version: string, script: string) => ({
      services: { web: site.program(version, script, { deploy: { ...on(node), ...briefTrial } }) },
    })
    await site.mustDeploy(file('v1', serve))
    await site.mustDeploy(file('v2', 'while [ ! -e /log/broken ]; do sleep 0.2; done; exit 3'))
    await site.awaitOutput('history', /^2 +good/m)
    site.touch('broken')
    await site.awaitOutput('history', /^2 +failed/m)
    t.equal((await site.deploy(file('v3', 'exit 3'))).code, 1)
    await site.awaitOutput('history', /^1 +good \(current\)/m)
    t.equal(site.starts.at(-1), `${node} v1`)
  })

  t.test(`rule 4: an unhealthy release replaces one replica on ${runtime}`, async (t) => {
    const site = new Project(cluster, `health-${node}`)
    const healthcheck = {
      test: ['CMD', 'wget', '-qO/dev/null', 'http://127.0.0.1/'],
      interval: '2s',
    }
    const deploy = { ...on(node), replicas: 2 }
    const file = (version: string, script: string) => ({
      services: { web: site.program(version, script, { healthcheck, deploy }) },
    })
    await site.mustDeploy(file('v1', serve))
    t.equal((await site.deploy(file('v2', 'sleep 99999'), '--wait')).code, 1)
    t.same(site.starts, [`${node} v1`, `${node} v1`, `${node} v2`])
  })

  t.test(`rule 7: a deployment succeeds once its image is supplied on ${runtime}`, async (t) => {
    const site = new Project(cluster, `supply-${node}`)
    const healthcheck = { test: ['CMD', 'true'], interval: '1s' }
    const late = { image: `localhost/late-${node}:1`, deploy: on(node) }
    const services = {
      db: site.program('db', serve, { ...late, healthcheck }),
      web: site.program('web', serve, {
        ...late,
        depends_on: { db: { condition: 'service_healthy' } },
      }),
    }
    t.equal((await site.deploy({ services }, '--wait')).code, 1)
    await site.awaitOutput('history', /^1 +failed/m)
    await cluster.must(0, 'image', 'tag', 'localhost/app:1', late.image)
    await site.mustDeploy({ services })
    t.same(site.starts, [`${node} db`, `${node} web`])
  })

  t.test(`rule 8: a task waits for room that another service frees on ${runtime}`, async (t) => {
    const site = new Project(cluster, `room-${node}`)
    const format = '{{.Description.Resources.MemoryBytes}}'
    const totalBytes = Number(await cluster.must(0, 'node', 'inspect', '-f', format, node))
    const part = (version: string, share: number, fields = {}) => {
      const resources = { reservations: { memory: `${Math.floor(totalBytes * share)}` } }
      return site.program(version, serve, { deploy: { ...on(node), resources }, ...fields })
    }
    await site.mustDeploy({ services: { a: part('a1', 0.6), b: part('b1', 0.2) } })
    // The job delays the shrinking service for longer than a task may lack a node.
    const job = site.program('job', 'sleep 35', { restart: 'no', deploy: on(node) })
    const late = { depends_on: { job: { condition: 'service_completed_successfully' } } }
    await site.mustDeploy({ services: { job, a: part('a2', 0.2, late), b: part('b2', 0.6) } })
    t.same(site.starts.slice(2).sort(), [`${node} a2`, `${node} b2`, `${node} job`])
    const healthcheck = { test: ['CMD', 'true'], interval: '1s' }
    const client = { depends_on: { a: { condition: 'service_healthy' } } }
    await site.mustDeploy({
      services: { a: part('a3', 0.6, { healthcheck }), b: part('b3', 0.2, client) },
    })
    // The room is free as soon as the old client stops, so the two new tasks may start in either order.
    t.same(
      site.starts.filter((each) => / [ab]3$/.test(each)).sort(),
      [`${node} a3`, `${node} b3`],
      'a dependency gets the room of the service that waits for it',
    )
  })

  t.test(`rule 9: a long restart delay makes a periodic job on ${runtime}`, async (t) => {
    const site = new Project(cluster, `nightly-${node}`)
    const service = (version: string, delay: string) =>
      site.program(version, 'true', { deploy: { ...on(node), restart_policy: { delay } } })
    await site.mustDeploy({ services: { nightly: service('v1', '24h') } })
    await site.mustDeploy({ services: { nightly: service('v2', '24h') } })
    await site.awaitOutput('history', /^2 +good/m)
    // A service with a short delay measures the time in which the job must not run again.
    await site.deploy(
      { services: { nightly: service('v2', '24h'), clock: service('tick', '6s') } },
      '--detach',
    )
    await waitFor(
      { what: 'three ticks', timeoutMs: 120_000 },
      () => site.starts.length >= 5 || undefined,
    )
    t.same(
      site.starts,
      ['v1', 'v2', 'tick', 'tick', 'tick'].map((each) => `${node} ${each}`),
    )
    await site.stack('rm')
  })
}

t.test('rule 6: a rollback keeps the order, and survives its failing migration', async (t) => {
  const shop = new Project(cluster, 'order')
  const file = (version: number) => ({
    ...onEachBox,
    services: {
      migrate: shop.program(
        `m${version}`,
        `sleep 2; echo $$BOX end >>/log/starts; [ ${version} = 2 ] || ! grep -q m2 /log/starts`,
        { restart: 'no' },
      ),
      pos: shop.program(`v${version}`, serve, {
        ports: ['8082:80'],
        depends_on: { migrate: { condition: 'service_completed_successfully' } },
        deploy: { ...briefTrial, rollback_config: briefTrial.update_config },
      }),
    },
  })
  await shop.mustDeploy(file(1))
  await shop.mustDeploy(file(2))
  const before = shop.starts.length
  await shop.stack('rollback --detach')
  await shop.awaitServing(8082, 'v1 v1 v1')
  for (const box of ['n2', 'n3', 'n4']) {
    const own = shop.starts.slice(before).filter((line) => line.startsWith(box))
    t.same(own.slice(0, 2), [`${box} m1`, `${box} end`], box)
  }
})

t.test('rules 1, 2 and 10: boxes that lack a label keep their version', async (t) => {
  const shop = new Project(cluster, 'label')
  const file = (version: string, variables: string) => ({
    ...onEachBox,
    services: {
      pos: shop.program(
        version,
        `httpd -p 80 -h /www; until rm /log/crash-$$BOX; do sleep 0.2; done 2>/dev/null; exit 3`,
        {
          ports: ['8083:80'],
          labels: { 'skep.node-env': variables },
          deploy: briefTrial,
        },
      ),
    },
  })
  await shop.mustDeploy(file('v1', 'BOX=box'))
  await cluster.must(0, 'node', 'update', '--label-add', 'till=1', 'n4')
  await shop.mustDeploy(file('v2', 'BOX=box,TILL=till'))
  await shop.awaitOutput('history', /^2 +good \(current\)/m)
  await shop.awaitServing(8083, 'v1 v1 v2')
  t.match(
    (await shop.stack('nodes')).stdout,
    /n2 +waiting +1 .*\n.*n3 +waiting +1 .*\n.*n4 +current +2/,
  )
  t.match((await cluster.cli(0, 'status')).stdout, /release of label cannot begin on n2 and n3/)

  const before = shop.starts.length
  for (const box of ['n2', 'n3']) shop.touch(`crash-${box}`)
  await waitFor(
    { what: 'two restarts', timeoutMs: 120_000 },
    () => shop.starts.length >= before + 2 || undefined,
  )
  t.same(shop.starts.slice(before).sort(), ['n2 v1', 'n3 v1'], 'a crash restarts the old version')

  for (const box of ['n2', 'n3'])
    await cluster.must(0, 'node', 'update', '--label-add', 'till=1', box)
  await shop.awaitServing(8083, 'v2 v2 v2')
})
