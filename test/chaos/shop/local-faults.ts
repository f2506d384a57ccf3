// The faults that concern one service, and that the shop must not notice.

import { hungMountCommand } from '../../support/hung-mount.ts'
import { detached, imageName } from '../workloads.ts'
import type { RoundContext } from './context.ts'
import { requireUntouched } from './deployments.ts'

const sharePath = '/run/share'

/** A service on the database's node mounts a directory of a file server that does not respond. */
export async function hangBindMount({ shop }: RoundContext): Promise<void> {
  const victim = await shop.primaryOf(shop.db)
  await victim.shell(`mkdir -p ${sharePath}`)
  const mount = victim.host.start(`share-${shop.report.rounds}`, hungMountCommand(sharePath))
  try {
    await shop.until('hanging mount', async () => mount.log().includes('mounted'))
    await requireUntouched(shop, async () => {
      await shop.run(
        ...['service', 'create', ...detached, '--name=files'],
        `--constraint=node.hostname==${victim.name}`,
        ...[`--mount=type=bind,src=${sharePath}/files,dst=/files`, imageName],
      )
      await shop.awaitWrites()
      await shop.awaitProblem(/share\/files/)
      await shop.awaitWrites()
      await shop.run('service', 'rm', 'files')
    })
  } finally {
    await mount.kill()
  }
  await victim.shell(`umount --lazy --no-canonicalize ${sharePath}`)
}
