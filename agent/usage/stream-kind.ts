// The kind of the streams on which nodes tell their figures. Every node knows it, also one that has loaded no more of them.

export const usageKind = 'figures'
