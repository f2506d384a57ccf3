// Tests which Docker releases and tasks need a replacement resolv.conf.

import t from 'tap'
import {
  bypassResolvConf,
  hasResolverBug,
} from '../../../../agent/containers/docker/resolver-bug.ts'

t.test("only the releases between Moby's regression and its fix are affected", async (t) => {
  const silent = ['23.0.11', '23.0.18', '25.0.5', '25.0.13', '26.0.0', '26.1.2', '26.0.1-ce']
  const others = ['20.10.24+dfsg1', '23.0.10', '24.0.9', '25.0.4', '26.1.3', '28.5.2', 'dev', '']
  t.same([...silent, ...others].filter(hasResolverBug), silent)
})

t.test(
  'a task gets a resolv.conf only if all its networks are internal and it mounts none',
  async (t) => {
    const inner = { isInternal: true, gateway: '10.0.1.1' }
    const outer = { isInternal: false, gateway: '10.0.2.1' }
    const image = 'web'
    const dns = { search: ['shop.example'], options: ['timeout:1'] }
    t.equal(
      bypassResolvConf({ image, dns }, [inner]),
      'search shop.example\nnameserver 10.0.1.1\noptions ndots:0 timeout:1\n',
    )
    t.equal(bypassResolvConf({ image }, [inner, outer]), undefined)
    t.equal(bypassResolvConf({ image }, []), undefined)
    const mounts = [
      { type: 'bind', source: '/srv/resolv.conf', target: '/etc/resolv.conf' },
    ] as const
    t.equal(bypassResolvConf({ image, mounts }, [inner]), undefined)
  },
)
