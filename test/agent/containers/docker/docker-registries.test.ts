// Tests that the agent of a Docker node reaches registries as its engine does.

import t from 'tap'
import { withDockerSettings } from '../../../../agent/containers/docker/docker-registries.ts'

const info = {
  HttpsProxy: 'http://xxxxx:xxxxx@proxy.example:3128',
  NoProxy: 'corp.example',
  RegistryConfig: {
    InsecureRegistryCIDRs: ['10.1.0.0/16'],
    IndexConfigs: { 'docker.io': { Secure: true }, 'reg.example:5000': { Secure: false } },
    Mirrors: ['https://mirror.example/'],
  },
}

t.test("Docker's settings are added, but its proxy does not replace the agent's", async (t) => {
  const own = { insecure: ['own.example'], mirrors: ['https://mirror.example/'], proxies: {} }
  t.strictSame(withDockerSettings(own, info), {
    insecure: ['own.example', 'reg.example:5000', '10.1.0.0/16'],
    mirrors: ['https://mirror.example/'],
    proxies: { https: info.HttpsProxy, http: '', none: 'corp.example' },
  })
  const proxies = { https: 'http://ann:secret@proxy.example:3128' }
  t.strictSame(withDockerSettings({ ...own, proxies }, info).proxies, proxies)
})
