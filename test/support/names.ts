// Runs both halves of container DNS in one process: the agent's, which builds the table, and the
// traffic process's, which serves it.

import { type Clock, systemClock } from '../../agent/base/clock.ts'
import {
  type ContainerServices,
  type ContainerServicesOptions,
  createContainerServices,
} from '../../agent/network/container-services.ts'
import { GatewayRedirect } from '../../net/dns/gateway-redirect.ts'
import { NameService } from '../../net/dns/name-service.ts'

/** `hasGateways` adds rules to this process's network namespace, which must belong to a lab. */
export function serveNames(
  options: Pick<ContainerServicesOptions, 'log' | 'resolvConf'> & { readonly hasGateways?: true },
  clock: Clock = systemClock,
): ContainerServices {
  const names = new NameService({ clock: systemClock, log: options.log })
  const gateways = options.hasGateways && new GatewayRedirect(options.log)
  const services = createContainerServices({
    ...options,
    clock,
    onChange: () => {
      names.setTable(services.dnsTable())
      gateways?.update(services.dnsTable())
    },
    isServedOn: () => false,
  })
  return {
    ...services,
    close: async () => {
      await services.close()
      names.close()
    },
  }
}
