# Starts with an empty subscription, as most scripts for `az` do. $AZ is the program, and $ACCOUNT names both accounts.
"$AZ" login --service-principal -u any -p "$IDENTITY_HEADER" --tenant any

"$AZ" group create -n team -l "West Europe"
"$AZ" storage account create -g team -n "$ACCOUNT" -l westeurope --sku Standard_LRS --https-only true
"$AZ" batch account create -g team -n "$ACCOUNT" -l westeurope --storage-account "$ACCOUNT"
"$AZ" batch account set -g team -n "$ACCOUNT" --storage-account "$ACCOUNT"
"$AZ" batch account login -g team -n "$ACCOUNT" --shared-key-auth

"$AZ" batch pool create --id farm --vm-size standard_a1_v2 --target-dedicated-nodes 1 \
    --image canonical:0001-com-ubuntu-server-jammy:22_04-lts --node-agent-sku-id "batch.node.ubuntu 22.04"
"$AZ" batch job create --id greet --pool-id farm
"$AZ" batch task create --job-id greet --task-id one --command-line "/bin/echo hello"
