// Tests how automatic image updates treat unhealthy images, crashing services and expired
// credentials, with a real registry on both runtimes.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { imageOf, openImageSite, registryHost, timeoutMs } from '../e2e/image-updates/image-site.ts'
import { agentCommand } from '../support/agent.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const never = '0 0 29 2 *'

for (const runtime of ['built-in', 'docker']) {
  t.test(`the ${runtime} runtime`, async (t) => {
    const lab = await openLab({ hosts: 1 })
    t.teardown(() => lab.close())
    const { cluster, publish, dueSchedule, awaitService, guardRegistry } = await openImageSite(
      lab,
      1,
      runtime,
    )
    const host = lab.host(0)
    const must = (...args: readonly string[]): Promise<string> => cluster.must(0, ...args)
    const check = (name: string): Promise<string> =>
      must('service', 'update', '-d', '--label-add', `skep.update.schedule=${dueSchedule()}`, name)
    const awaitState = (name: string, state: string) =>
      awaitService(name, ({ UpdateStatus }) => UpdateStatus?.State === state)
    const awaitPage = (port: number, version: string) =>
      waitFor({ what: `version ${version}`, timeoutMs }, async () =>
        (await host.fetch(`http://${host.address}:${port}/`)).includes(`version ${version}`),
      )

    for (const [name, port, more] of [
      ['report', 8001, {}],
      ['enforce', 8002, { 'skep.health': 'enforce' }],
    ] as const) {
      await publish(name, 'one')
      const path = join(lab.directory, 'compose.yml')
      const web = {
        image: `${registryHost}/shop:${name}`,
        command: '/start.sh',
        restart: 'unless-stopped',
        stop_grace_period: '1s',
        ports: [`${port}:8080`],
        healthcheck: { test: 'wget -qO- http://127.0.0.1:8080/', interval: '1s', retries: 5 },
        deploy: { labels: { 'skep.update': 'tag', 'skep.update.schedule': never, ...more } },
      }
      writeFileSync(path, JSON.stringify({ services: { web } }))
      await must('stack', 'deploy', '--detach=false', '--rules', 'compose', '-c', path, name)
      await publish(name, 'deaf', 3600)
      await check(`${name}_web`)
      const { Spec, ImageUpdates } = await awaitState(`${name}_web`, 'rollback_completed')
      t.equal(Spec?.Labels?.['skep.health'], name)
      t.match(
        ImageUpdates,
        { RejectedDigests: [/^sha256:/], LastRollback: { Reason: /health/ } },
        `an image that never listens is rejected with skep.health=${name}`,
      )
      await awaitPage(port, 'one')
    }

    await publish('app', 'crashing', 0)
    const auths = { [registryHost]: { auth: btoa('bee:expired') } }
    const created = await host.run(
      [
        ...[
          'env',
          `DOCKER_AUTH_CONFIG=${JSON.stringify({ auths })}`,
          ...agentCommand(),
          '-H',
          cluster.agent(0).url,
        ],
        ...['service', 'create', '-d', '--name', 'app', '-p', '8000:8080', '--with-registry-auth'],
        ...['--label', 'skep.update=tag', '--label', `skep.update.schedule=${never}`],
        ...['--update-monitor', '3s', `${registryHost}/shop:app`, '/start.sh'],
      ],
      timeoutMs,
    )
    t.match(created, { code: 0 })
    const crashing = imageOf(await awaitService('app', () => true))
    await waitFor({ what: 'a crash', timeoutMs }, async () =>
      /Failed/.test(await must('service', 'ps', 'app')),
    )
    await publish('app', 'still crashing', 0)
    await check('app')
    t.equal(imageOf(await awaitState('app', 'rollback_paused')), crashing)
    await publish('app', 'corrected')
    await check('app')
    await awaitState('app', 'completed')
    t.ok(await awaitPage(8000, 'corrected'), 'a crashing service takes a corrected image')

    await must('service', 'scale', 'app=0')
    await publish('app', 'private')
    await guardRegistry()
    await check('app')
    await awaitService('app', ({ ImageUpdates }) => ImageUpdates?.FailedCheck?.Skipped === true)
    t.match(await must('service', 'ls'), 'tag (check skipped)')
    t.match(await must('service', 'inspect', '--pretty', 'app'), /Check skipped:.* had no task/)

    await must('service', 'scale', 'app=1')
    await check('app')
    await awaitService('app', ({ ImageUpdates }) =>
      /log in again/.test(ImageUpdates?.FailedCheck?.Reason ?? ''),
    )
    await must('login', '-u', 'bee', '-p', 'honey', registryHost)
    await check('app')
    t.ok(await awaitPage(8000, 'private'), "the cluster's login replaces expired credentials")
  })
}
