// Starts a task on a Docker node with a bind mount whose file server hangs.

import t from 'tap'
import { n1, n2, openCounterSite } from '../../e2e/volumes/counter-site.ts'
import { hungMountCommand } from '../../support/hung-mount.ts'

t.test('the status names a bind mount that hangs on a Docker node', async (t) => {
  const site = await openCounterSite(t)
  const [host, share] = [site.lab.host(n2), `${site.lab.directory}/srv`]
  const mount = host.start('share', hungMountCommand(share))
  try {
    await site.until('the hanging mount', async () => mount.log().includes('mounted'))
    await site.must(
      n1,
      ...['service', 'create', '--detach', '--no-resolve-image', '--constraint=node.hostname==n2'],
      ...[`--mount=type=bind,src=${share}/files,dst=/files`, 'skep/shell:1', 'sleep', '1d'],
    )
    await t.resolves(site.awaitStatus(/srv\/files did not respond/))
  } finally {
    await mount.kill()
  }
})
