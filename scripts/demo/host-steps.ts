// The demo steps for domain names, which both demos use. One label makes the service available
// under a domain name over HTTPS. The name is private, so the cluster's internal CA signs the
// certificate. curl is given the node's address directly, because the name is not in DNS.

import type { Stage } from './stage.ts'
import { expect, expectCount, type Step } from './step.ts'

const name = 'web.lan'
const rootFile = '~/cluster.crt'

export function nameStep(service: string): Step {
  return {
    title: 'Add one label to give the service a domain name and a certificate',
    told: "The demo does not contact a public CA. The cluster's internal CA signs the certificate.",
    lines: [
      'agent swarm update --acme off',
      `agent service update --label-add skep.host=${name} ${service}`,
      'agent host ls',
      `agent host ca > ${rootFile}`,
    ],
    check: ([, updated = '', list = '']) => {
      expect(updated, /^https:\/\/web\.lan: certificate .*until /m, 'the update prints the URL')
      expect(list, /^web\.lan +web-fe:8080 +from the internal CA, until /m, 'the domain is listed')
      return ''
    },
  }
}

/**
 * Returns a step that requests the page from the given machines over HTTP and follows the redirect
 * to HTTPS.
 */
export function visitStep(options: {
  readonly title: string
  readonly machines: readonly number[]
  readonly proof: string
}): Step {
  const { title, machines, proof } = options
  const text = (stage: Stage): string => {
    const addresses = machines.map((number) => stage.host(number).address).join(' ')
    const curl = `curl --silent --show-error --location --cacert ${rootFile} --connect-to ::$node:`
    const told = String.raw`--write-out '%{url_effective} on %{remote_ip}, HTTP/%{http_version}\n'`
    return `for node in ${addresses}; do ${curl} ${told} http://${name}/; done`
  }
  return {
    title,
    lines: [{ on: 1, text }],
    check: ([pages = '']) => {
      expectCount(pages, /version \d\.\d on /g, machines.length, 'pages')
      expectCount(pages, /https:\/\/web\.lan\/ on /g, machines.length, 'HTTPS responses')
      return proof
    },
  }
}
