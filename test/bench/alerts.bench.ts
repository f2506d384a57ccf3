// Measures the time from killing a node until its alert arrives. One minute of this is an
// intentional delay, so that a node that returns quickly causes no alert.

import { startAlertLab } from '../support/alert-lab.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { openLab } from '../support/lab.ts'
import { printMeasurements } from './support/measurements.ts'

const lab = await openLab({ hosts: 2 })
try {
  const { manager, worker, url, awaitRequest } = await startAlertLab(lab)
  const words = ['secret', 'create', '--label', 'skep.alert=webhook', 'hook', '-']
  await mustDocker({ host: manager.url, input: `${url}/hook` }, ...words)
  const killedAtMs = Date.now()
  await worker.kill()
  const { atMs, body } = await awaitRequest('/hook')
  const downAtMs = Date.parse((JSON.parse(body) as { since: string }).since)
  printMeasurements('Alerts', [
    { what: 'from killing a node to the alert', value: (atMs - killedAtMs) / 1000, unit: 's' },
    { what: '  until the node is marked Down', value: (downAtMs - killedAtMs) / 1000, unit: 's' },
    { what: '  beyond the grace period of 60 s', value: atMs - downAtMs - 60_000, unit: 'ms' },
  ])
} finally {
  lab.close()
}
