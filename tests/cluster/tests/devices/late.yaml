# A pod that waits for a free device on its node, and then for its image.
apiVersion: v1
kind: Pod
metadata: { name: late }
spec:
  terminationGracePeriodSeconds: 1
  nodeSelector: { kubernetes.io/hostname: node-1 }
  containers:
    - name: c
      image: mesh.test/late:1
      imagePullPolicy: Never
      command: [sh, -c, "trap exit TERM; sleep 3600 & wait"]
      resources: { claims: [{ name: gpu }] }
  resourceClaims: [{ name: gpu, resourceClaimTemplateName: one }]
