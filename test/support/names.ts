// Runs both halves of container DNS in one process: the agent's, which builds the table, and the
// traffic process's, which serves it.

import { type Clock, systemClock } from '../../agent/base/clock.ts'
import {
  type ContainerServices,
  type ContainerServicesOptions,
  createContainerServices,
} from '../../agent/network/container-services.ts'
import { NameService } from '../../net/dns/name-service.ts'

export function serveNames(
  options: Pick<ContainerServicesOptions, 'log' | 'resolvConf'>,
  clock: Clock = systemClock,
): ContainerServices {
  const names = new NameService({ clock: systemClock, log: options.log })
  const services = createContainerServices({
    ...options,
    clock,
    onChange: () => names.setTable(services.dnsTable()),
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
