// Tests which grant a bind mount with shared propagation needs.

import t from 'tap'
import { Site } from './support/site.ts'

t.test('shared propagation needs a writable grant, unless the mounts already run', async (t) => {
  const web = (propagation: string, image = 'good:1', data: readonly string[] = []) => ({
    image,
    container: {
      mounts: [
        {
          type: 'bind',
          source: '/srv',
          target: '/srv',
          readOnly: true,
          bind: { propagation },
        } as const,
        ...data.map((target) => ({ type: 'volume', source: 'shop_data', target }) as const),
      ],
    },
  })
  const site = new Site()
  const author = site.createKey()
  site.allow('bind-ro:/srv')
  site.settle({ web: web('rslave') }, { author })
  const refusal = /needs bind:\/srv,/
  t.throws(() => site.deploy({ web: web('rshared') }, { author }), refusal)
  site.settle({ web: web('rshared') }).settle({ web: web('rshared', 'good:2') }, { author })
  t.equal(site.service('web').spec.task.container.image, 'good:2')
  const nested = { web: web('rshared', 'good:2', ['/srv/data']) }
  t.throws(() => site.deploy(nested, { author }), refusal)
  site.allow('bind:/srv')
  t.doesNotThrow(() => site.deploy(nested, { author }))
})
