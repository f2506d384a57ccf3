// Maintains a fleet of real agents without restarting its tasks: an upgrade of the agents with one closed update
// window, and a restore of a backup that is older than the stack.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { hourMs } from '../../core/base/time.ts'
import { onEachBox, openReleaseSite, Project, serve } from '../e2e/support/release-site.ts'
import { startInstalled, writeVariant } from '../support/executables.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { waitFor } from '../support/wait.ts'

const timeoutMs = 240_000
const cluster = await openReleaseSite(t, startInstalled)
const { directory } = cluster.lab
const manager = cluster.agent(0)
const shop = new Project(cluster, 'shop')
const [backup, key] = [join(directory, 'backup'), join(directory, 'key')]
writeFileSync(key, /SWMKEY-1-\S+/.exec(await manager.mustCli('backup', backup))?.[0] ?? '')

async function deploy(version: string): Promise<void> {
  const fields = { ports: ['8080:80'], deploy: { update_config: { monitor: '3s' } } }
  await shop.mustDeploy({ ...onEachBox, services: { pos: shop.program(version, serve, fields) } })
  await shop.awaitServing(8080, `${version} ${version} ${version}`)
}

async function versionsOfBoxes(): Promise<string> {
  const versions = await Promise.all(
    [1, 2, 3].map((at) => cluster.agent(at).json({ path: '/version' })),
  )
  return versions.map(({ Components }) => Components.at(-1).Version).join(' ')
}

await deploy('v1')

await t.test('the boxes keep a stack that a restored manager does not know', async (t) => {
  await manager.stop()
  manager.wipe()
  await manager.start()
  await importImage(manager, shellImage('localhost/app'))
  await manager.mustCli('restore', '--key-file', key, backup)
  await waitFor({ what: 'the report', timeoutMs }, async () =>
    /lacks the stack shop for n2, n3 and n4/.test(
      (await manager.cli('status')).stdout.replace(/\s+/g, ' '),
    ),
  )
  await shop.awaitServing(8080, 'v1 v1 v1')
  t.equal(shop.starts.length, 3)
  await deploy('v2')
  t.same([shop.starts.length, shop.boxesOf('v2')], [6, ['n2', 'n3', 'n4']])
  t.has(await manager.cli('status'), { code: 0 })
})

await t.test('a box restarts its agent only in its window', async (t) => {
  const setWindow = (hour: number | string) =>
    manager.mustCli('node', 'update', '--label-add', `skep.window=TZ=UTC * ${hour} * * *`, 'n3')
  await setWindow(new Date(Date.now() + 3 * hourMs).getUTCHours())
  const [old] = (await versionsOfBoxes()).split(' ')
  const file = join(directory, 'next')
  const next = writeVariant(file)
  const { length } = shop.starts
  t.match(await manager.mustCli('upgrade', '--monitor', '0s', file), /n3.*window/)
  t.equal(await versionsOfBoxes(), `${next} ${old} ${next}`)
  t.has(await manager.cli('status'), { code: 0 }, 'a closed window is not a problem')
  await setWindow('*')
  await waitFor(
    { what: 'the upgrade of n3', timeoutMs },
    async () => (await versionsOfBoxes()) === `${next} ${next} ${next}`,
  )
  t.equal(shop.starts.length, length)
})
