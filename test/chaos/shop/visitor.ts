// The visitor is a temporary task on the project's network. The project's own services usually share
// one node, so they neither send traffic between nodes nor bring the network to the other worker.

import type { Machine } from '../machine.ts'
import { networkName, remoteService } from './project.ts'
import type { Shop } from './shop.ts'
import { createService } from './witness.ts'

const script = `for url; do
  timeout 5 wget -qO /dev/null "http://$url" || { echo "$url does not respond"; exit 1; }
done`

/** Runs the visitor on a machine during `act`, and then requires that it reaches the services by name. */
export async function visitFrom(
  shop: Shop,
  { name }: Machine,
  act?: () => Promise<void>,
): Promise<void> {
  const flags = [`--constraint=node.hostname==${name}`, `--network=${networkName}`]
  await createService(shop, 'visitor', 1, ...flags)
  await act?.()
  const urls = ['uploads/name', 'notes/name', 'admin:8080', 'front:8080']
  if (shop.offlineNode?.isOn === true) urls.push(`${remoteService}/name`)
  await shop.until(`responses to a task on ${name}`, async () => {
    const exec = ['exec', 'visitor.1', 'sh', '-c', script, 'sh', ...urls]
    const { code, stdout, stderr } = await shop.manager.cli(exec)
    if (code !== 0) throw new Error(stdout + stderr)
    return true
  })
  await shop.run('service', 'rm', 'visitor')
}
