// Tests the certificates that a manager signs for itself.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t from 'tap'
import { systemClock as clock } from '../../../agent/base/clock.ts'
import { NodeCertificates } from '../../../agent/keys/node-certificates.ts'
import { NodeKeys } from '../../../agent/keys/node-keys.ts'
import { createTrust } from '../../../agent/keys/trust.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { roleInTable } from '../../../core/dispatch/table.ts'
import { decodeCertificate } from '../../../net/secure/certificate.ts'
import { encodeTable } from '../../../net/secure/signed-table.ts'
import { makeClusterKeys } from '../../support/cluster-keys.ts'

t.test(
  'a key that reaches the member table before the local log is accepted by outdated peers',
  async (t) => {
    const directory = mkdtempSync(`${tmpdir()}/skep-certificates-`)
    t.teardown(() => rmSync(directory, { recursive: true, force: true }))
    const { clusterId, key, identity } = makeClusterKeys()
    const [before, after] = [identity(1), identity(1)]
    const { nodeId } = before
    const tableWith = ({ keys: { publicKey } }: typeof before, index: number) => {
      const keys = { worker: publicKey, manager: publicKey }
      return {
        clusterId,
        index,
        rows: [{ id: nodeId, role: 'manager', keys, generation: 1 }],
      } as const
    }
    const trust = createTrust([key.publicKey], [])
    trust.take(encodeTable(tableWith(after, 30), key.privateKey))
    const view = { cluster: () => ({ id: clusterId, key }), get: () => undefined }
    const certificates = new NodeCertificates({
      stateDirectory: directory,
      trust,
      clock,
      log: () => undefined,
      renewSession: () => undefined,
      nodeKeys: await NodeKeys.make({ disk: realDisk, directory }, { nowMs: clock.nowMs() }),
      identity: {
        nodeId,
        clusterId,
        address: '127.0.0.1',
        certificate: before.certificate,
        listenAddress: '127.0.0.1:0',
        managerAddress: '127.0.0.1:0',
        clusterKey: key.publicKey,
        formerKeys: [],
        successions: [],
        manager: { certificate: before.certificate, memberId: nodeId },
      },
      machine: () => ({ view, appliedIndex: 10, raft: { epoch: { counter: 1 } } }) as never,
    })
    await certificates.replace({ manager: after.certificate })
    const shown = decodeCertificate(certificates.current.manager ?? new Uint8Array(), [
      key.publicKey,
    ])
    t.equal(roleInTable(tableWith(before, 20), shown), 'newcomer')
  },
)
