// The faults that threaten the backups while the services keep their data.

import { readdirSync, rmSync } from 'node:fs'
import { insist, pick } from '../site.ts'
import { detached, imageName } from '../workloads.ts'
import type { RoundContext } from './context.ts'
import { backupLabels, targetPath, targetText } from './project.ts'
import { awaitCopy, awaitScheduledBackup, backUp } from './saved-data.ts'
import type { Shop } from './shop.ts'

const failedBackup = /failed backup/

/** Another cluster backs up a volume of the same name to the same target. */
export async function runSecondCluster({ shop }: RoundContext): Promise<void> {
  const { site, notes } = shop
  const { spare } = site
  await site.install([spare])
  await insist(spare, ['secret', 'create', 'backup', '-'], targetText)
  await insist(spare, [
    ...['service', 'create', ...detached, '--name', notes.service],
    ...backupLabels.map((label) => `--label=${label}`),
    ...['--mount', `src=${notes.volume},dst=/data`, imageName],
    ...['sh', '-c', 'echo 0 >/data/numbers; exec sleep 1d'],
  ])
  await shop.until('scheduled backup of the second cluster', async () => {
    const { body } = await spare.request({ path: '/skep/volumes' })
    return /"Backup":\{"(SucceededAt|Error)"/.test(body)
  })
  // This backup is the newest one in the target when the checks begin.
  await insist(spare, ['volume', 'backup', notes.volume])
  await spare.cutPower()
  rmSync(spare.image)
}

/** A backup with a wrong date must neither expire the others nor remain the latest one. */
export async function stepClock({ shop, choice }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  const hours = pick([9, 400 * 24, -3], choice)
  shop.site.say(`  the clock of ${victim.name} is off by ${hours} hours`)
  await Promise.all([awaitScheduledBackup(shop, shop.db), victim.setClock(60 * hours)])
  await shop.awaitProblem(/clock/)
  await victim.setClock(0)
  await backUpAll(shop)
}

export async function unmountTarget({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  await victim.shell(`umount --lazy ${targetPath}`)
  const strays = (): readonly string[] => readdirSync(victim.host.pathOf(targetPath))
  await shop.until(
    'backup attempt',
    async () => strays().length > 0 || failedBackup.test((await shop.status()).text),
  )
  if (strays().length > 0) {
    throw new Error(`${victim.name} wrote ${strays().join(', ')} into the empty mount point.`)
  }
  await shop.awaitProblem(failedBackup)
  await victim.shell(`mount --bind "$1" ${targetPath}`, shop.target)
  await backUpAll(shop)
}

/** A FUSE mount that nobody serves blocks every access, like a hard NFS mount without its server. */
export async function hangTarget({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  const script = `exec 3<>/dev/fuse
    mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 nas ${targetPath}
    echo mounted; exec sleep 1d`
  const mount = victim.host.start(`mount-${shop.report.rounds}`, ['sh', '-ec', script])
  try {
    await shop.until('hanging mount', async () => mount.log().includes('mounted'))
    await shop.awaitProblem(failedBackup)
    await shop.awaitWrites()
    await awaitCopy(shop, shop.db)
  } finally {
    await mount.kill()
  }
  await victim.shell(`umount --lazy --no-canonicalize ${targetPath}`)
  await backUpAll(shop)
}

async function backUpAll(shop: Shop): Promise<void> {
  await shop.awaitWrites()
  for (const store of shop.stores) await backUp(shop, store)
}
