// The stream kind for usage reports. It has its own file so that a node can register it without
// loading the rest of this directory.

export const usageKind = 'figures'
