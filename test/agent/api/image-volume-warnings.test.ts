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
