// Upgrades a fleet of the last release while one stack is in its first wave, one has a pilot, and one has a
// box that has fallen back. Also lets a manager of version 0.4.0 lead for a part of a fleet's release.

import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { onEachBox, openReleaseSite, Project, serve } from '../e2e/support/release-site.ts'
import { startAgent } from '../support/agent.ts'
import { builtAgent, startInstalled } from '../support/executables.ts'
import { lastRelease, releasedExecutable, releasedSkipReason } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

const skip = (await releasedSkipReason(lastRelease)) ?? false

t.test('an upgrade restarts no task and loses no verdict', { skip }, async (t) => {
  const from = await releasedExecutable(lastRelease)
  const cluster = await openReleaseSite(t, (host, options) =>
    startInstalled(host, { ...options, from }),
  )
  const open = (name: string, port: number) => {
    const project = new Project(cluster, name, [cluster.agent(0).installedPath])
    const deploy = (version: string, flags: string, { script = serve, monitor = '3s' } = {}) => {
      const fields = { ports: [`${port}:80`], deploy: { update_config: { monitor } } }
      return project.deploy(
        { ...onEachBox, services: { pos: project.program(version, script, fields) } },
        flags,
      )
    }
    return { project, deploy, serves: (versions: string) => project.awaitServing(port, versions) }
  }
  const [wave, pilot, fallback] = [open('wave', 8081), open('pilot', 8082), open('fallback', 8083)]
  const all = [wave, pilot, fallback]
  for (const { code } of await Promise.all(all.map(({ deploy }) => deploy('v1', '--wait'))))
    t.equal(code, 0)
  await pilot.deploy('v2', '--wait --only node.labels.box==n2')
  await fallback.deploy('v2', '--wait', { script: `[ $$BOX != n3 ] || exit 3; ${serve}` })
  await fallback.serves('v2 v1 v2')
  await wave.deploy('v2', '--detach --rollback-on-failure', { monitor: '60s' })
  await wave.project.awaitOutput('nodes', / 2 *$/m)
  const before = all.map(({ project }) => project.starts)
  t.ok(wave.project.boxesOf('v2').length < 3, 'the release is under way')

  t.match(
    await cluster.must(0, 'upgrade', '--monitor', '0s', builtAgent()),
    /4 of 4 nodes are done/,
  )
  await wave.project.awaitOutput('history', /^2 +good \(current\)/m)
  await wave.serves('v2 v2 v2')
  t.same(
    wave.project.starts.toSorted(),
    ['n2', 'n3', 'n4'].flatMap((box) => [`${box} v1`, `${box} v2`]),
  )
  t.same([pilot.project.starts, fallback.project.starts], before.slice(1))
  t.match((await pilot.project.stack('nodes')).stdout, /n2 +current +2.*\n.*n3 +held +1/)
  t.match((await fallback.project.stack('nodes')).stdout, /n3 +failed +1 .*fallen back/)
  await fallback.project.awaitOutput('history', /^1 +good.*\n2 +good \(current\)/m)

  t.equal((await pilot.project.stack('promote')).code, 0)
  await pilot.serves('v2 v2 v2')
})

t.test('a leader of 0.4.0 restarts no box that waits for its turn', { skip }, async (t) => {
  // Version 0.4.0 is the last one that ignores the records of held boxes.
  const command = [await releasedExecutable('805e6899')]
  const cluster = await openReleaseSite(
    t,
    (host, options) => startAgent(host, host.name === 'n5' ? { command } : options),
    1,
  )
  await cluster.must(4, 'join', await cluster.must(0, 'token', 'manager', '-q'))
  const moveLeader = async (from: string, to: string): Promise<void> => {
    await cluster.must(0, 'node', 'update', '--availability', 'active', to)
    await cluster.must(0, 'node', 'update', '--availability', 'drain', from)
    await cluster.awaitNodes((lines) =>
      lines.some(({ hostname, manager }) => hostname === to && manager === 'Leader'),
    )
  }
  const shop = new Project(cluster, 'shop')
  const fileOf = (version: string) => ({
    ...onEachBox,
    services: {
      migrate: shop.program(`migration-${version}`, 'true', { restart: 'no' }),
      // The first box keeps its turn until the test lets the version become healthy.
      pos: shop.program(version, serve, {
        ports: ['8080:80'],
        depends_on: { migrate: { condition: 'service_completed_successfully' } },
        healthcheck: { test: `test -e /log/${version}`, interval: '1s', start_period: '10m' },
        deploy: { update_config: { monitor: '3s' } },
      }),
    },
  })
  shop.touch('v1')
  await shop.mustDeploy(fileOf('v1'))
  await shop.mustDeploy(fileOf('v2'), '--detach --rollback-on-failure')
  await waitFor({ what: 'the first box', timeoutMs: 120_000 }, () => shop.boxesOf('v2').length > 0)
  const first = shop.boxesOf('v2')
  const startsOf = (version: string) => shop.starts.filter((line) => line.endsWith(` ${version}`))
  t.same(shop.boxesOf('migration-v2'), first, 'only the admitted box has migrated')

  // That leader has waves only for services, and so runs the migration on all boxes together.
  await moveLeader('n1', 'n5')
  await sleep(20_000)
  t.same([startsOf('v1').length, startsOf('v2').length], [3, 1], 'the other boxes keep their tasks')

  await moveLeader('n5', 'n1')
  shop.touch('v2')
  await shop.awaitOutput('history', /^2 +good \(current\)/m)
  await shop.awaitServing(8080, 'v2 v2 v2')
  const programs = ['migration-v1', 'migration-v2', 'v1', 'v2']
  t.same(
    shop.starts.toSorted(),
    ['n2', 'n3', 'n4'].flatMap((box) => programs.map((each) => `${box} ${each}`)),
    'each program has started once on each box',
  )
})
