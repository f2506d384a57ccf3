// Tests which services are warned about the VOLUME paths of their image.

import t from 'tap'
import { imageVolumeWarnings } from '../../../agent/api/image-volume-warnings.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { Store } from '../../../core/store/store.ts'

t.test('a job is warned only if its own mount misses the data', async (t) => {
  const image = { Config: { Volumes: { '/var/lib/postgresql/data': {} } } }
  const count = (Mode: object, Mounts: readonly object[] = []): number => {
    const spec = parseServiceSpec({
      Mode,
      TaskTemplate: { ContainerSpec: { Image: 'db', Mounts } },
    })
    return imageVolumeWarnings(new Store().committed, spec, image).length
  }
  t.equal(count({ Replicated: {} }), 1)
  t.equal(count({ ReplicatedJob: {} }), 0)
  t.equal(count({ ReplicatedJob: {} }, [{ Type: 'volume', Source: 'a', Target: '/var/lib/pg' }]), 1)
})

t.test('a database without a volume is recognized before its image is pulled', async (t) => {
  const warn = (ContainerSpec: object): string => {
    const spec = parseServiceSpec({ TaskTemplate: { ContainerSpec } })
    return imageVolumeWarnings(new Store().committed, spec, {}).join()
  }
  t.match(warn({ Image: 'postgres:17' }), 'named volume at /var/lib/postgresql/data.')
  t.match(warn({ Image: 'postgres' }), 'named volume at /var/lib/postgresql.')
  t.equal(warn({ Image: 'postgres:17', Args: ['psql'] }), '')
  t.equal(warn({ Image: 'bitnami/mysql' }), '')
  t.equal(warn({ Image: 'mysql', Mounts: [{ Type: 'volume', Target: '/var/lib/mysql' }] }), '')
})
