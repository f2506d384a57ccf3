// Sets up the shop's machines, cluster and project.

import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { reasonOf } from '../../../core/base/error.ts'
import { applicationsOf, loadApplications } from '../../support/images/applications.ts'
import { createDisk, mustRun } from '../disk.ts'
import { mountPath } from '../machine.ts'
import type { Report } from '../report.ts'
import { inParallel, insist, type Site } from '../site.ts'
import { read } from '../state.ts'
import { detached } from '../workloads.ts'
import { addDnsServer } from './dns-server.ts'
import { addNeighbor, requireNeighbor } from './neighbor.ts'
import { createRemoteService } from './offline-node.ts'
import {
  copyLabels,
  databaseImage,
  dataPath,
  floatingAddress,
  gitUrl,
  registryHost,
  targetPath,
  targetText,
  usersText,
} from './project.ts'
import { Shop } from './shop.ts'
import type { Surrounding } from './surroundings.ts'
import { awaitNodeState } from './witness.ts'

export async function installShop(
  site: Site,
  report: Report,
  surroundings: readonly Surrounding[],
): Promise<Shop> {
  addRouters(site, surroundings)
  const applications = await applicationsOf(`  image: ${databaseImage}`)
  const shop = new Shop(site, report, applications.client, surroundings)
  const { manager, workers, nodes, target } = shop
  mkdirSync(target)
  for (const machine of [...nodes, site.spare]) {
    machine.flags = ['--insecure-registry', registryHost]
    machine.bootHook = `mkdir -p ${mountPath}/lib; mount --bind ${mountPath}/lib /var/lib
      mkdir -p ${targetPath}; mount --bind '${target}' ${targetPath}`
  }
  for (const machine of nodes) machine.copyExecutable()
  if (surroundings.includes('neighbor')) addNeighbor(site.lab, nodes)
  if (surroundings.includes('dns-server')) addDnsServer(shop.diskWorker)
  if (surroundings.includes('docker-worker'))
    shop.otherWorker(shop.diskWorker).installDocker(['--insecure-registry', registryHost])
  await fitNewDisk(shop)
  await shop.servers.start()
  for (const page of ['admin', 'front'] as const)
    await shop.servers.publish(page, shop.images[page])
  await site.install(nodes)
  for (const machine of nodes) await awaitNodeState(shop, machine, 'ready')
  // A failure here is a fault of the lab, or of an agent that has no network yet.
  if (surroundings.includes('neighbor')) await inParallel(nodes, requireNeighbor)
  await inParallel(workers, (worker) =>
    loadApplications(
      { request: (ask) => worker.request({ ...ask, timeoutMs: 120_000 }) },
      applications,
    ),
  )
  await insist(manager, ['secret', 'create', 'backup', '-'], targetText)
  await insist(manager, ['secret', 'create', 'users', '-'], usersText)
  await shop.run('swarm', 'update', '--autolock=true')
  shop.unlockKey = await shop.run('swarm', 'unlock-key', '--quiet')
  await shop.run('address', 'add', floatingAddress)
  await follow(shop, true).catch(async (error: unknown) => {
    // Only an executable that the caller has chosen may be a release.
    const isRelease = process.env['AGENT_BIN']?.endsWith('dist/agent') === false
    if (!isRelease || !reasonOf(error).includes('has no named volume')) throw error
    site.say('  this agent refuses storage labels for ./data, so they are added by hand')
    await follow(shop, false)
    await labelByHand(shop)
  })
  await shop.until('database', () => shop.db.read())
  await shop.db.dropTemplates()
  if (shop.offlineNode !== undefined) await createRemoteService(shop, shop.offlineNode)
  return shop
}

function addRouters({ lab, remotes }: Site, surroundings: readonly Surrounding[]): void {
  if (surroundings.includes('cloud-manager')) lab.host(0).putBehindNat('cloud')
  if (surroundings.includes('nat-worker')) lab.host(2).putBehindNat('shop')
  for (const { host } of remotes) host.putBehindNat('shop')
}

/** Gives the worker an empty data disk at its next boot. The machine must be off. */
export async function fitNewDisk({ diskWorker }: Shop): Promise<void> {
  const image = join(diskWorker.host.directory, 'data.img')
  await mustRun('rm', '-f', image)
  await createDisk(image, '1G')
  // initdb refuses a directory that is not empty.
  await mustRun('debugfs', '-w', '-R', 'rmdir lost+found', image)
  diskWorker.dataDisks.set(dataPath, image)
}

async function follow(shop: Shop, hasDatabaseLabels: boolean): Promise<void> {
  const commit = shop.commit({ hasDatabaseLabels })
  await shop.run('stack', 'follow', '--yes', '--allow-host-access', 'shop', gitUrl)
  await shop.awaitCommit(commit)
}

async function labelByHand(shop: Shop): Promise<void> {
  const { service } = shop.db
  const json = JSON.stringify(await read(shop.manager, `/services/${service}`))
  const pins = json.match(/node\.id==\w+/) ?? []
  const flags = [
    ...pins.map((pin) => `--constraint-rm=${pin}`),
    ...copyLabels.map((label) => `--label-add=${label}`),
  ]
  await shop.run('service', 'update', ...detached, ...flags, service)
}
